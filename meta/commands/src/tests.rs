//! `_system` commands as scripts: the command, its result, and the entities it sets.

use std::collections::BTreeSet;

use ledger_proof::system_entity::ADDRESS_BYTES_MAX;
use ledger_types::{Digest, ShardId, StoreId};

use super::*;
use crate::ReleasedTip;
use crate::script::{Script, parse_command};

/// Every command as a step of a script, some in more than one form.
const STEPS: &str = "found a b c
    register n-4 store=d key=e address=10.0.0.4:50051 zone=east
    shards 8 factor=3
    namespace acme
    namespace acme on=2
    namespace acme id=6
    rename 6 b
    delete-namespace 6
    vault 6
    vault 6 id=7 keep=9
    active 6/7 epoch=1
    delete-vault 6/7
    deleted 6/7 epoch=1
    restore 6/7 acme keep=9 epoch=1 after=8 next=10
    change 2 epoch=5 add=4,6 remove=1003
    finish 2 epoch=6
    bury 4 2/1003
    link 2 ab
    raise 3 1,4
    decommission 2,4
    retire 4
    factor 5
    sibling 2
    begin 2 9 6/7 6/8
    decide 2 id=5
    end 2 id=5
    relocate 2 9 6/7 6/8
    stop 10
    close 2
    recover 2 3/5@4 log=6
    reopen 3 6/7 last
    grant writer cert:a on=6/7 until=5
    grant none plaintext on=6/7
    close";

fn every_command() -> Vec<SystemCommand> {
    let tip = ReleasedTip { height: 3, block_hash: Digest([0xee; 32]) };
    let decide = DecideVaultMove { source: ShardId(2), id: 5, released: Some(vec![tip]) };
    STEPS.lines().map(parse_command).chain([SystemCommand::DecideVaultMove(decide)]).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn bodies_round_trip_and_reject_corruption() {
    for command in every_command() {
        let body = command.encode().expect("a legal command");
        assert_eq!(SystemCommand::decode(&body).as_ref(), Ok(&command));
        assert!((0..body.len()).all(|end| SystemCommand::decode(&body[..end]).is_err()));
        assert!(SystemCommand::decode(&[&body[..], &[0]].concat()).is_err(), "trailing byte");
        for (offset, mask) in (0..body.len()).flat_map(|at| [1, 0x80].map(|mask| (at, mask))) {
            let mut corrupt = body.clone();
            corrupt[offset] ^= mask;
            if let Ok(other) = SystemCommand::decode(&corrupt) {
                assert_eq!(other.encode().as_deref(), Ok(&corrupt[..]), "one encoding per command");
            }
        }
    }
}

#[test]
fn body_encodings_are_stable() {
    let bodies =
        every_command().into_iter().map(|one| hex(&one.encode().expect("a legal command")));
    let mut bodies: BTreeSet<String> = bodies.collect();
    let mut fixed = |body: &str| assert!(bodies.remove(body), "{body} is not among {bodies:?}");
    fixed("030000000803");
    fixed("04000461636d6500");
    fixed("04000461636d65010000000000000002");
    fixed("05000000000000000600010000000000000000");
    fixed("050000000000000006010000000000000007020000000000000009");
    fixed("06000000000000000600000000000000070000000000000001");
    fixed("090000000000000002000000026162");
    fixed("0a00000000000000060000000000000007");
    fixed("0b0000000000000006");
    fixed("0c000000000000000600000000000000070000000000000001");
    fixed("0d03000200000000000000010000000000000004");
    fixed("140000000000000002");
    let vaults = "00020000000000000006000000000000000700000000000000060000000000000008";
    fixed(&format!("1500000000000000020000000000000009{vaults}"));
    let tips = format!("0100010000000000000003{}", "ee".repeat(32));
    fixed(&format!("1600000000000000020000000000000005{tips}"));
    fixed("160000000000000002000000000000000500");
    fixed("1700000000000000020000000000000005");
    fixed("180000000000000002");
    let exchange = "0e000000000000000200000000000000050002000000000000000400000000000000060001";
    fixed(&format!("{exchange}00000000000003eb"));
    fixed("0f00000000000000020000000000000006");
    fixed("1000000000000000040001000000000000000200000000000003eb");
    fixed("1103000200000000000000020000000000000004");
    fixed("120000000000000004");
    fixed("1305");
    fixed("1e0000000000000006000461636d65");
    fixed("1f0000000000000006000162");
    let restore = "2000000000000000060000000000000007000461636d65020000000000000009";
    fixed(&format!("{restore}0000000000000001{:016x}{:016x}", 8, 10));
    let keeper = [3, 4, 5, 6].map(|number| format!("{number:016x}")).concat();
    fixed(&format!("2100010000000000000002{}{keeper}", "0001"));
    fixed(&format!("220000000000000003010001{:016x}{:016x}", 6, 7));
    fixed(&format!("190000000000000002000000000000000900000064{vaults}"));
    fixed("1a000000000000000a");
    let scope = format!("01{:016x}01{:016x}", 6, 7);
    fixed(&format!("230006636572743a61{scope}02{:016x}00056c6f63616c", 5));
    fixed(&format!("240009706c61696e74657874{scope}"));
    fixed("2501");
    let node = format!("0200036e2d34{}{}", "64".repeat(16), "65".repeat(32));
    fixed(&format!("{node}000e31302e302e302e343a3530303531000465617374"));
    // The bootstrap command's body is covered by the golden vectors.
    assert_eq!(bodies.len(), 1, "{bodies:?}");
}

#[test]
fn unknown_kinds_and_corrupt_entities_are_fatal() {
    let script = Script::default();
    let fault = plan(&[99], 0, &script).expect_err("kind 99 means nothing");
    assert!(matches!(fault, SystemFault::Command(DecodeError::UnknownValue { value: 99, .. })));
    assert!(plan(&[], 0, &script).is_err());
    let mut script = Script::new("found a => founded");
    script.put("sequence/node", &entity::ShardByLoadEntity { shard: ShardId(1) });
    script.put("cluster", &entity::SettingEntity { value: 1 });
    let body = every_command()[1].encode().expect("a legal command");
    let fault = plan(&body, 0, &script).expect_err("the cluster entity is damaged");
    assert!(matches!(fault, SystemFault::Entity { key, .. } if key == "cluster"));
}

#[test]
fn strings_are_validated_before_they_enter_the_log() {
    let node = |name: &str, address: &str, zone: &str| {
        SystemCommand::RegisterNode(RegisterNode {
            name: name.to_owned(),
            store_id: StoreId([1; 16]),
            public_key: [1; 32],
            address: address.to_owned(),
            zone: zone.to_owned(),
        })
        .encode()
    };
    assert!(node("n-1", "[::1]:50051", "").is_ok());
    assert!(node("n_1", "h:1", "").is_err());
    assert!(node("n-1", "", "").is_err());
    assert!(node("n-1", "h 1", "").is_err());
    assert!(node("n-1", "h:1", "East 1").is_err());
    assert!(node("n-1", &"h".repeat(ADDRESS_BYTES_MAX + 1), "").is_err());
    let error = SystemCommand::CreateShards(CreateShards { count: 1, replication_factor: 0 });
    let error = error.encode().expect_err("no replicas").to_string();
    assert_eq!(error, "replication_factor must be from 1 to 64");
}
