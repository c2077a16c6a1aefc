//! Tests the CLI against dishonest servers. It must reject every forged response with a dedicated exit code and a
//! precise error, store nothing from it, keep both signed checkpoints of a fork, and accept honest responses
//! afterwards.

use std::path::PathBuf;
use std::sync::Arc;

use ledger_client::{read_bundle, write_bundle};
use ledger_proof::system_entity::bundle_key;
use ledger_proof::{ListProof, Receipt, Threshold, TrustBundle, VerifiedList, VerifiedRead};
use ledger_proto::v1;
use ledger_types::{StateKey, VaultRef};
use tonic::Status;

use super::harness::{Scene, ToolOutput};
use crate::support::VAULT;
use crate::support::chain::{Cluster, Log, bundle, bundle_of, convicting, now};

/// Exit code for a response that failed verification.
const REJECTED: Option<i32> = Some(2);
/// Exit code for a failure that is unrelated to data integrity.
const FAILED: Option<i32> = Some(1);
/// Every command that verifies a proof.
const PROVED: [&str; 5] = [
    "get --key config",
    "list entities",
    "receipt --height 2 --index 1",
    "history --key config",
    "checkpoint",
];
/// The newest block of the honest log.
const TIP: u64 = 3;

fn entity(key: &str, value: &[u8]) -> (StateKey, Vec<u8>) {
    (StateKey::entity(key), value.to_vec())
}

/// Adds the blocks of the honest log up to a height: block 2 sets three entities, block 3 changes two.
fn grow(log: &mut Log, height: u64) {
    if height >= 2 {
        log.commit(&[entity("a", b"1"), entity("b", b"2"), entity("c", b"3")]);
    }
    if height >= 3 {
        log.commit(&[entity("config", b"new"), entity("b", b"22")]);
    }
}

/// A cluster whose vault has reached this height.
fn honest(height: u64) -> Arc<Cluster> {
    let cluster = Cluster::new();
    grow(&mut cluster.vault.lock(), height);
    cluster
}

/// Builds the test cluster with `log` as the vault's log.
fn with_vault(log: Log) -> Arc<Cluster> {
    let cluster = honest(TIP);
    *cluster.vault.lock() = log;
    cluster
}

/// A separate log with this many blocks after the first, whose content differs from the honest ones.
fn forked(blocks: u64) -> Log {
    let mut log = Log::new(VAULT);
    for _ in 0..blocks {
        log.commit(&[entity("config", b"other"), entity("d", b"4")]);
    }
    log
}

/// Builds a log with the honest content but another vault ID or log epoch.
fn log_with_other_origin(vault: VaultRef, log_epoch: u64) -> Log {
    let mut log = Log::new(vault);
    log.vault.origin.log_epoch = log_epoch;
    log.commit(&[entity("config", b"{}")]);
    grow(&mut log, TIP);
    log
}

/// Applies `change` to the honest responses that `get` and `history` receive for the vault.
fn tamper_with_reads(scene: &Scene, change: impl Fn(&mut VerifiedRead) + Send + Sync + 'static) {
    let cluster = honest(TIP);
    scene.node.verified.reply(move |_, request| {
        let mut reply = cluster.reply(request);
        if request.namespace_id != Some(v1::NamespaceId { id: 0 }) {
            let mut read = VerifiedRead::decode(&reply.package).unwrap();
            change(&mut read);
            reply.package = read.encode();
        }
        Ok(reply)
    });
}

fn tamper_with_receipts(scene: &Scene, change: impl Fn(&mut Receipt) + Send + Sync + 'static) {
    let cluster = honest(TIP);
    scene.node.receipts.reply(move |_, request| {
        let mut receipt = Receipt::decode(&cluster.receipt(request).package).unwrap();
        change(&mut receipt);
        Ok(v1::GetReceiptResponse { package: receipt.encode() })
    });
}

/// Limits list pages to three items, and applies `change` to the honest first page.
fn tamper_with_lists(scene: &Scene, change: impl Fn(&mut VerifiedList) + Send + Sync + 'static) {
    let cluster = honest(TIP);
    scene.node.lists.reply(move |_, request| {
        let request = v1::VerifiedListRequest { limit: 3, ..request.clone() };
        let mut reply = cluster.list(&request);
        if request.page_token.is_empty() {
            let mut list = VerifiedList::decode(&reply.package).unwrap();
            change(&mut list);
            reply.package = list.encode();
        }
        Ok(reply)
    });
}

/// Truncates list responses, so that they are not valid proofs.
fn truncate_lists(scene: &Scene) {
    let cluster = honest(TIP);
    scene.node.lists.reply(move |_, request| {
        let mut reply = cluster.list(request);
        reply.package.pop();
        Ok(reply)
    });
}

/// A forged response, the commands that receive it, and the expected error message.
struct Lie {
    name: &'static str,
    lines: &'static [&'static str],
    words: &'static str,
    report: fn(&Scene),
}

const GET: &[&str] = &["get --key config"];
const LIST: &[&str] = &["list entities"];
const RECEIPT: &[&str] = &["receipt --height 2 --index 1"];
const HISTORY: &[&str] = &["history --key config"];

const LIES: &[Lie] = &[
    Lie {
        name: "a stale block under a new checkpoint",
        lines: GET,
        words: "block header has height 1, expected 3",
        report: |scene| {
            let (header, path) = honest(TIP).vault.lock().block(1);
            tamper_with_reads(scene, move |read| {
                (read.block.header, read.block.header_path) = (header, path.clone());
            });
        },
    },
    Lie {
        name: "a stale value with its old proof under a new checkpoint",
        lines: GET,
        words: "proof of key 0: computed root does not match the state root",
        report: |scene| {
            let stale = honest(2).vault.lock().read(&[StateKey::entity("config")], None);
            tamper_with_reads(scene, move |read| read.items.clone_from(&stale.items));
        },
    },
    Lie {
        name: "a stale value under a new checkpoint",
        lines: GET,
        words: "value of key 0 does not match its committed hash",
        report: |scene| tamper_with_reads(scene, |read| read.items[0].value = Some(b"{}".to_vec())),
    },
    Lie {
        name: "another vault's proof",
        lines: &PROVED,
        words: "checkpoint belongs to log test.ledger/ns/7/vault/8/0, expected test.ledger/ns/7/vault/9/0",
        report: |scene| {
            with_vault(log_with_other_origin(VaultRef::new(7, 8), 0)).serve(&scene.node)
        },
    },
    Lie {
        name: "a log of another epoch, to bypass the stored checkpoint",
        lines: &PROVED,
        words: "log epoch is 1, not 0: history may have been lost",
        report: |scene| with_vault(log_with_other_origin(VAULT, 1)).serve(&scene.node),
    },
    Lie {
        name: "a rolled-back checkpoint",
        lines: &PROVED,
        words: "it has 3 blocks, but 4 are already known",
        report: |scene| honest(2).serve(&scene.node),
    },
    Lie {
        name: "an absence forged by leaving the value out",
        lines: GET,
        words: "key 0 is present but has no value",
        report: |scene| tamper_with_reads(scene, |read| read.items[0].value = None),
    },
    Lie {
        name: "an absence forged with the leaf of another key",
        lines: GET,
        words: "leaf key diverges from the requested key",
        report: |scene| {
            let other = honest(TIP).vault.lock().read(&[StateKey::entity("c")], None).items;
            tamper_with_reads(scene, move |read| {
                read.items[0].value = None;
                read.items[0].proof = other[0].proof.clone();
            });
        },
    },
    Lie {
        name: "a list item left out",
        lines: LIST,
        words: "invalid list proof: computed root does not match",
        report: |scene| {
            tamper_with_lists(scene, |list| {
                let ListProof::Page(proof) = &mut list.page.proof else { panic!("not a page") };
                proof.leaves.remove(1);
                list.page.values.remove(1);
            });
        },
    },
    Lie {
        name: "a list item with a forged value",
        lines: LIST,
        words: "does not match its committed hash",
        report: |scene| tamper_with_lists(scene, |list| list.page.values[1] = b"forged".to_vec()),
    },
    Lie { name: "a truncated response", lines: LIST, words: "malformed", report: truncate_lists },
    Lie {
        name: "a changed transaction in a receipt",
        lines: RECEIPT,
        words: "invalid inclusion proof for the transaction",
        report: |scene| tamper_with_receipts(scene, |receipt| receipt.transaction[20] ^= 1),
    },
    Lie {
        name: "the receipt of another block",
        lines: RECEIPT,
        words: "block header has height 3, expected 2",
        report: |scene| {
            let other = honest(TIP).vault.lock().receipt(3, 1, Some(TIP + 1));
            tamper_with_receipts(scene, move |receipt| *receipt = other.clone());
        },
    },
    Lie {
        name: "a history with a version left out",
        lines: HISTORY,
        words: "block header has height 1, expected 2",
        report: |scene| {
            let cluster = honest(TIP);
            scene.node.verified.reply(move |_, request| {
                let at_height = request.at_height.map(|height| height.min(1));
                Ok(cluster.reply(&v1::VerifiedGetRequest { at_height, ..request.clone() }))
            });
        },
    },
];

/// Returns a fixture in which every verifying command has accepted one honest response.
async fn fixture_with_trusted_state() -> Scene {
    let scene = Scene::new(&bundle()).await;
    honest(TIP).serve(&scene.node);
    PROVED.iter().for_each(|line| assert_trusted(&scene, line));
    scene
}

fn assert_trusted(scene: &Scene, line: &str) {
    let reply = scene.reports(line);
    assert!(reply.contains("verified"), "{line}: {reply}");
}

/// Asserts that the command fails verification, and prints and stores nothing from the forged response.
fn assert_rejected(scene: &Scene, name: &str, line: &str, words: &str) -> ToolOutput {
    let before = scene.remembered();
    let output = scene.run(line);
    assert_eq!(output.exit_code, REJECTED, "{name}: {line}: {output:?}");
    let begin = "ledger-cli: VERIFICATION FAILED: ";
    assert!(output.complaint.starts_with(begin), "{name}: {line}: {}", output.complaint);
    assert!(
        output.complaint.contains(words),
        "{name}: {line}: not `{words}`: {}",
        output.complaint
    );
    assert_eq!(output.reply, "", "{name}: {line}");
    assert_eq!(scene.remembered(), before, "{name}: {line}");
    output
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_responses_are_rejected_with_precise_errors() {
    let scene = fixture_with_trusted_state().await;
    for Lie { name, lines, words, report } in LIES {
        report(&scene);
        for line in *lines {
            assert_rejected(&scene, name, line, words);
        }
        honest(TIP).serve(&scene.node);
        lines.iter().for_each(|line| assert_trusted(&scene, line));
    }
}

/// Returns the path of the evidence file in a fork error.
fn evidence(output: &ToolOutput) -> PathBuf {
    let (_, path) = output.complaint.split_once("both signed checkpoints are saved in ").unwrap();
    PathBuf::from(path.trim_end())
}

#[tokio::test(flavor = "multi_thread")]
async fn fork_evidence_keeps_both_checkpoints() {
    let scene = fixture_with_trusted_state().await;
    // The fork is either as long as the known history, or longer with an internally valid consistency proof.
    for (name, blocks) in [("a fork of the same length", TIP), ("a longer fork", TIP + 2)] {
        with_vault(forked(blocks)).serve(&scene.node);
        for line in PROVED {
            let output =
                assert_rejected(&scene, name, line, "FORK detected in the log of vault 7/9");
            let evidence = evidence(&output);
            assert_eq!(evidence.parent().unwrap(), scene.state(), "{line}");
            let [first, second] = convicting(&evidence, &bundle());
            assert_eq!((first.size, second.size), (TIP + 1, blocks + 1), "{line}");
            assert_eq!(first.root, honest(TIP).vault.lock().vault.checkpoint().root, "{line}");
            assert_eq!(second.root, forked(blocks).vault.checkpoint().root, "{line}");
            std::fs::remove_file(evidence).unwrap();
        }
    }
    honest(TIP).serve(&scene.node);
    PROVED.iter().for_each(|line| assert_trusted(&scene, line));
}

/// Additional cosigners, each with the age of its signature in seconds.
type Cosigners = &'static [(u8, u64)];

/// Three voters, of which two must sign. `_system` and the vault are cosigned by different nodes.
fn cluster_of_three(vault_cosigned_by: Cosigners) -> Arc<Cluster> {
    let cluster = Cluster::of(&[1, 2, 3]);
    grow(&mut cluster.vault.lock(), TIP);
    cluster.system.lock().cosigned_by = vec![(2, 0)];
    cluster.vault.lock().cosigned_by = vault_cosigned_by.to_vec();
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn single_dishonest_node_cannot_meet_threshold() {
    let scene = Scene::new(&bundle_of(&[1, 2, 3], Threshold::Majority)).await;
    let truth = || cluster_of_three(&[(3, 0)]);
    truth().serve(&scene.node);
    PROVED.iter().for_each(|line| assert_trusted(&scene, line));
    let too_few = "checkpoint is not trusted: too few valid cosignatures: got 1, need 2";
    let cosigned: [(&str, Cosigners, &str); 4] = [
        ("one signature", &[], "\n"),
        ("one key twice", &[(1, 5)], "; ignored: 1 from keys already counted\n"),
        ("a node that no longer votes", &[(4, 0)], "; ignored: 1 from unknown keys\n"),
        (
            "an old note freshly cosigned by one bad node",
            &[(2, 10_000), (3, 10_000)],
            "; ignored: 2 too old\n",
        ),
    ];
    for (name, cosigned_by, why) in cosigned {
        cluster_of_three(cosigned_by).serve(&scene.node);
        for line in PROVED {
            assert_rejected(&scene, name, line, &format!("{too_few}{why}"));
        }
    }
    // A `_system` vault that only the bad node signs.
    honest(TIP).serve(&scene.node);
    for line in PROVED {
        assert_rejected(&scene, "metadata signed by only one node", line, too_few);
    }
    truth().serve(&scene.node);
    PROVED.iter().for_each(|line| assert_trusted(&scene, line));
}

#[tokio::test(flavor = "multi_thread")]
async fn bundle_with_lower_threshold_requires_manual_install() {
    let first = bundle_of(&[1, 2, 3], Threshold::Majority);
    let second = TrustBundle { sequence: 2, threshold: Threshold::Fixed(1), ..first.clone() };
    let scene = Scene::new(&first).await;
    let cluster = cluster_of_three(&[]);
    let key = StateKey::entity(&bundle_key(2));
    cluster.system.lock().commit(&[(key.clone(), second.encode())]);
    let link = cluster.system.lock().read(&[key], None).encode();
    cluster.serve(&scene.node);
    scene.node.bundles.reply(move |_, request| {
        let bundles = if request.from_sequence == 1 { vec![link.clone()] } else { Vec::new() };
        Ok(v1::GetTrustBundleResponse { bundles, voter_sets: Vec::new() })
    });
    // Two nodes sign `_system`, but only one signs the vault's log: enough for the second bundle only.
    let output = scene.run("get --key config");
    assert_eq!((output.exit_code, output.reply.as_str()), (REJECTED, ""), "{output:?}");
    let words = "bundle 2 requires fewer signatures than its predecessor";
    assert!(output.complaint.contains(words), "{output:?}");
    let file = scene.folder.path().join("cluster.trust");
    assert_eq!(read_bundle(&file).unwrap(), Some(first));
    write_bundle(&file, &second).unwrap();
    assert_trusted(&scene, "get --key config");
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_entity_in_idle_vault_is_shown_absent() {
    let scene = Scene::new(&bundle()).await;
    let cluster = honest(TIP);
    let over = now() - 10;
    cluster.vault.lock().commit_until(&[entity("grant", b"yes")], over);
    cluster.serve(&scene.node);
    let shown = scene.reports("get --key grant");
    let over = ledger_proof::display::rfc3339(over);
    assert!(shown.starts_with(&format!("grant\tabsent (expired at {over})\n")), "{shown}");
    let listed = scene.reports("list entities --prefix grant");
    assert!(listed.starts_with("verified: all 0"), "{listed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn truncated_list_is_not_reported_complete() {
    let scene = fixture_with_trusted_state().await;
    let cluster = honest(TIP);
    scene.node.lists.reply(move |_, request| {
        let mut reply = cluster.list(&v1::VerifiedListRequest { limit: 2, ..request.clone() });
        reply.next_page_token.clear();
        Ok(reply)
    });
    let output = scene.run("list entities");
    assert_eq!(output.exit_code, FAILED, "{output:?}");
    assert!(output.complaint.contains("next_page_token"), "{output:?}");
    assert!(output.reply.starts_with("a\t1\n") && !output.reply.contains("verified"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn unavailable_node_is_not_a_verification_failure() {
    let scene = fixture_with_trusted_state().await;
    let gone = || Status::unavailable("the node stops");
    scene.node.verified.reply(move |_, _| Err(gone()));
    scene.node.lists.reply(move |_, _| Err(gone()));
    scene.node.receipts.reply(move |_, _| Err(gone()));
    scene.node.growths.reply(move |_, _| Err(gone()));
    for line in PROVED {
        let output = scene.run(&format!("--deadline 300ms {line}"));
        assert_eq!(output.exit_code, FAILED, "{line}: {output:?}");
        assert!(!output.complaint.contains("REFUSED"), "{line}: {output:?}");
        assert!(output.complaint.contains("the node stops"), "{line}: {output:?}");
        assert_eq!(output.reply, "", "{line}");
    }
}
