//! Entry validation and write encoding: round trips, limits and golden vectors. Applying writes is tested in `apply`.

use ledger_types::limits::KEY_BYTES_MAX;
use ledger_types::{Condition, Dedup, Digest, Operation, ReplicaId, TxId};

use super::*;
use crate::command::adopt_vault::{AdoptVault, ReleasedTip};
use crate::command::finish_restore::FinishRestore;
use crate::command::init_vault::InitVault;
use crate::command::purge_vault::PurgeVault;
use crate::command::release_vault::ReleaseVault;
use crate::command::restore_blocks::RestoreBlocks;
use crate::command::seal_vault::SealVault;
use crate::command::set_retention::SetRetention;
use crate::entry::{EntryBuilder, FEATURE_LEVEL};
use crate::vectors::{check, strict};

fn set(key: &str, condition: Option<Condition>) -> Operation {
    let (key, value) = (key.to_owned(), b"value".to_vec());
    Operation::SetEntity { key, value, expires_at: 77, condition }
}

fn write(dedup: Dedup) -> WriteCommand {
    let (resource, relation, subject) =
        ("doc:1".to_owned(), "viewer".to_owned(), "user:a".to_owned());
    let parts = (resource.clone(), relation.clone(), subject.clone());
    WriteCommand {
        tx_id: TxId([0x11; 16]),
        client: "client".to_owned(),
        dedup,
        actor: "actor".to_owned(),
        operations: vec![
            set("plain", None),
            set("absent", Some(Condition::NotExists)),
            set("present", Some(Condition::MustExist)),
            set("version", Some(Condition::Version(9))),
            set("value", Some(Condition::ValueEquals(b"old".to_vec()))),
            Operation::DeleteEntity { key: "gone".to_owned() },
            Operation::ExpireEntity { key: "due".to_owned(), expired_at: 5 },
            Operation::CreateRelationship { resource, relation, subject },
            Operation::DeleteRelationship {
                resource: parts.0,
                relation: parts.1,
                subject: parts.2,
            },
        ],
    }
}

#[test]
fn bodies_round_trip_and_reject_corruption() {
    for dedup in [Dedup::None, Dedup::Sequence(3), Dedup::IdempotencyKey([7; 16])] {
        let command = write(dedup);
        let body = command.encode();
        strict(&command, &body, WriteCommand::decode);
        let mut newer = body;
        newer[0] = 2;
        assert!(WriteCommand::decode(&newer).is_err());
    }
}

#[test]
fn payload_excludes_client_tx_id_and_dedup() {
    let command = write(Dedup::IdempotencyKey([7; 16]));
    let other = WriteCommand {
        tx_id: TxId([9; 16]),
        client: "another".to_owned(),
        dedup: Dedup::Sequence(1),
        ..command.clone()
    };
    let changed = WriteCommand { actor: "another".to_owned(), ..command.clone() };
    let payload = |command: &WriteCommand| {
        WriteCommand::decode_with_payload(&command.encode()).unwrap().1.to_vec()
    };
    assert_eq!(payload(&command), payload(&other));
    assert_ne!(payload(&command), payload(&changed));
}

#[test]
fn invalid_writes_fail_to_decode() {
    let decode = |command: &WriteCommand| WriteCommand::decode(&command.encode());
    let base = write(Dedup::None);
    let empty = WriteCommand { operations: Vec::new(), ..base.clone() };
    assert!(decode(&empty).is_err());
    let long = "x".repeat(KEY_BYTES_MAX);
    for operation in [
        Operation::DeleteEntity { key: String::new() },
        Operation::DeleteEntity { key: "a\0b".to_owned() },
        Operation::DeleteEntity { key: "x".repeat(KEY_BYTES_MAX + 1) },
        Operation::CreateRelationship {
            resource: long.clone(),
            relation: "r".to_owned(),
            subject: long,
        },
    ] {
        let command = WriteCommand { operations: vec![operation], ..base.clone() };
        assert!(decode(&command).is_err());
    }
    let client = WriteCommand { client: "x".repeat(257), ..base };
    assert!(decode(&client).is_err());
}

#[test]
fn command_and_entry_encodings_match_golden_vectors() {
    let envelope = |kind, body: &[u8]| {
        let (vault, owner_epoch) = (VaultRef::new(0x0102, 0x0304), OwnerEpoch(5));
        Command { kind: kind as u8, vault, owner_epoch, body }.encode()
    };
    let plain = write(Dedup::None).encode();
    let create = InitVault { retention_blocks: 0x0708, log_epoch: 9 }.encode();
    let retention = SetRetention { retention_blocks: 0x0708 };
    let tip = ReleasedTip { height: 0x0a0b, block_hash: Digest([8; 32]) };
    let adopt = |released| AdoptVault { released, log_epoch: 0 }.encode();
    let mut entry = EntryBuilder::new(ReplicaId(0x0607), 0x0809);
    entry.push(&envelope(CommandKind::Write, &plain));
    entry.push(&envelope(CommandKind::InitVault, &create));
    let empty = |is_agreed| EntryBuilder::new(ReplicaId(1), 2).under(FEATURE_LEVEL, is_agreed);
    let finish = FinishRestore {
        height: 1,
        block_hash: Digest([2; 32]),
        checkpoint_hash: Digest([3; 32]),
        who: "a".to_owned(),
        why: "b".to_owned(),
    };
    check(
        "commands",
        &[
            ("write", plain),
            ("write_sequence", write(Dedup::Sequence(3)).encode()),
            ("write_idempotency_key", write(Dedup::IdempotencyKey([7; 16])).encode()),
            ("create_vault", create),
            ("delete_vault", envelope(CommandKind::SealVault, &SealVault.encode())),
            ("purge_vault", envelope(CommandKind::PurgeVault, &PurgeVault.encode())),
            ("set_retention", envelope(CommandKind::SetRetention, &retention.encode())),
            ("restore_blocks", RestoreBlocks { log_epoch: 1, ..RestoreBlocks::default() }.encode()),
            ("finish_restore", finish.encode()),
            ("release_vault", envelope(CommandKind::ReleaseVault, &ReleaseVault.encode())),
            ("adopt_vault", envelope(CommandKind::AdoptVault, &adopt(Some(tip)))),
            ("adopt_vault_back", envelope(CommandKind::AdoptVault, &adopt(None))),
            ("entry", entry.finish()),
            ("entry_empty", empty(true).finish()),
            ("entry_not_agreed", empty(false).finish()),
            ("entry_guessed", empty(false).guessed(true).finish()),
        ],
    );
}

fn entry(kind: u8, body: &[u8], time_ns: u64) -> Vec<u8> {
    let (vault, owner_epoch) = (VaultRef::new(3, 7), OwnerEpoch(1));
    let mut builder = EntryBuilder::new(ReplicaId(9), time_ns);
    builder.push(&Command { kind, vault, owner_epoch, body }.encode());
    builder.finish()
}

#[test]
fn entry_check_rejects_truncated_and_invalid_data() {
    let (body, write) = (write(Dedup::None).encode(), CommandKind::Write as u8);
    let good = entry(write, &body, 1);
    let check = |data: &[u8]| check_entry_data(data, FEATURE_LEVEL);
    assert_eq!(check(&good), Ok(()));
    assert_eq!(check(&[]), Ok(()));
    for end in 1..good.len() {
        assert!(check(&good[..end]).is_err(), "cut at {end}");
    }
    let mut newer = good;
    newer[2] = FEATURE_LEVEL as u8 + 1;
    let of_next_build = check_entry_data(&newer, FEATURE_LEVEL + 1);
    assert_eq!(of_next_build, Ok(()), "the next build accepts it");
    for bad in [
        b"\xff poison".to_vec(),
        newer,
        entry(write, &body[..body.len() - 1], 1),
        entry(write, &[&body[..], &[0]].concat(), 1),
        entry(write, &body, u64::MAX),
        entry(5, &body, 1),
        entry(CommandKind::System as u8, &[99], 1),
    ] {
        assert!(check(&bad).is_err(), "{bad:?}");
    }
}

#[test]
fn command_is_too_new_below_its_first_level() {
    let system = SystemCommand::CloseShard(ledger_meta_commands::CloseShard { shard: ShardId(1) });
    let bodies = [
        (CommandKind::Write, write(Dedup::None).encode()),
        (CommandKind::System, system.encode().unwrap()),
    ];
    for (kind, body) in bodies {
        let (vault, owner_epoch) = (VaultRef::SYSTEM, OwnerEpoch(1));
        let command = Command { kind: kind as u8, vault, owner_epoch, body: &body }.encode();
        assert!(is_too_new(&command, FEATURE_LEVEL_MIN - 1), "{kind:?}");
        assert!(!is_too_new(&command, FEATURE_LEVEL_MIN), "{kind:?}");
    }
}
