//! Byzantine servers that forge receipts, checkpoints, lists and historical reads. The client must reject each forgery
//! with a specific error, store nothing from it, and accept an honest response afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::support::chain::{Cluster, Log, bundle, known, now, remembered, verifying};
use crate::support::{Node, VAULT, rejection, start};
use ledger_client::{
    Client, ClientError, HistoryEnd, ListSelector, ReceiptProof, SavedProof, SavedProofError,
    VerificationError, VerifiedOptions, VerifiedProof,
};
use ledger_proof::{
    ListPage, ListProof, Receipt, TimeRule, TransactionChoice, VerifiedCheckpoint, VerifiedItem,
    VerifiedList, VerifiedRead, VerifiedValue,
};
use ledger_proto::v1;
use ledger_types::{Digest, StateKey, VaultRef};
use tempfile::TempDir;
use tonic::Code;

/// Distance between the changed bytes of a proof: not a divisor of the length of anything that repeats in it.
const STRIDE: usize = 29;

/// Test fixture: a client with a state directory, and a server that can forge responses.
struct Fixture {
    node: Arc<Node>,
    cluster: Arc<Cluster>,
    state: TempDir,
    reader: Client,
}

fn entity(key: &str, value: &[u8]) -> (StateKey, Vec<u8>) {
    (StateKey::entity(key), value.to_vec())
}

impl Fixture {
    /// Block 1 sets `config`, block 2 three entities, block 3 changes `config` and `b`.
    async fn new() -> Fixture {
        let state = tempfile::tempdir().unwrap();
        let (node, address) = start().await;
        let cluster = Cluster::new();
        cluster.serve(&node);
        {
            let mut vault = cluster.vault.lock();
            vault.commit(&[entity("a", b"1"), entity("b", b"2"), entity("c", b"3")]);
            vault.commit(&[entity("config", b"new"), entity("b", b"22")]);
        }
        let reader = Client::connect(verifying(&address, state.path(), &bundle())).await.unwrap();
        Fixture { node, cluster, state, reader }
    }

    fn assert_rejected<T: std::fmt::Debug>(
        &self,
        before: &BTreeMap<String, Vec<u8>>,
        outcome: Result<T, ClientError>,
        words: &str,
    ) {
        let error = outcome.expect_err(words);
        assert!(error.is_verification_failure(), "{error}");
        assert!(error.to_string().contains(words), "`{error}` does not say `{words}`");
        assert_eq!(&self.remembered(), before, "{words}");
    }

    /// The files in the client's state directory.
    fn remembered(&self) -> BTreeMap<String, Vec<u8>> {
        remembered(self.state.path())
    }

    fn known(&self) -> VerifiedCheckpoint {
        known(self.state.path(), VAULT)
    }

    async fn receipt(&self, height: u64, index: u32) -> Result<ReceiptProof, ClientError> {
        self.reader.receipt(VAULT, height, TransactionChoice::Index(index)).await
    }

    /// Makes the server apply `change` to every receipt from now on.
    fn lie_in_receipts(&self, change: impl Fn(&mut Receipt) + Send + Sync + 'static) {
        let cluster = self.cluster.clone();
        self.node.receipts.reply(move |_, request| {
            let mut receipt = Receipt::decode(&cluster.receipt(request).package).unwrap();
            change(&mut receipt);
            Ok(v1::GetReceiptResponse { package: receipt.encode() })
        });
    }

    /// Makes the server apply `change` to its `n`-th list response from now, counting from 0.
    fn lie_in_page(&self, n: usize, change: impl Fn(&mut ListPage) + Send + Sync + 'static) {
        let cluster = self.cluster.clone();
        let requested_before = self.node.lists.count();
        self.node.lists.reply(move |number, request| {
            let mut reply = cluster.list(request);
            if number - requested_before != n {
                return Ok(reply);
            }
            if n == 0 {
                let mut list = VerifiedList::decode(&reply.package).unwrap();
                change(&mut list.page);
                reply.package = list.encode();
            } else {
                let mut page = ListPage::decode(&reply.package).unwrap();
                change(&mut page);
                reply.package = page.encode();
            }
            Ok(reply)
        });
    }

    /// All items of a list, in pages of two.
    async fn list(&self, list: ListSelector) -> Result<Vec<VerifiedItem>, ClientError> {
        let mut pages =
            self.reader.verified_list(VAULT, list, 2, VerifiedOptions::default()).unwrap();
        let mut items = Vec::new();
        while let Some(mut page) = pages.next_page().await? {
            items.append(&mut page);
        }
        assert!(pages.is_complete());
        Ok(items)
    }
}

fn everything() -> ListSelector {
    ListSelector::Entities(String::new())
}

fn names(items: &[VerifiedItem]) -> Vec<String> {
    let name = |item: &VerifiedItem| StateKey::as_entity(&item.key).unwrap().to_owned();
    items.iter().map(name).collect()
}

#[tokio::test]
async fn receipt_must_match_requested_transaction() {
    let scene = Fixture::new().await;
    let wanted = scene.cluster.vault.lock().transaction(2, 1);
    let by_id = TransactionChoice::Id(wanted.tx_id);
    let receipt = scene.reader.receipt(VAULT, 2, by_id).await.unwrap();
    assert_eq!((receipt.index(), &receipt.proved.transaction), (1, &wanted));
    assert_eq!(receipt.proved.block.header.height, 2);
    assert_eq!(scene.known().size, 4);
    assert_eq!(scene.receipt(2, 1).await.unwrap().proved.transaction, wanted);
    let before = scene.remembered();

    type Lie = Box<dyn Fn(&mut Receipt) + Send + Sync>;
    let other = scene.cluster.vault.lock().receipt(2, 0, Some(4));
    let of_another_block = scene.cluster.vault.lock().receipt(3, 1, Some(4));
    let (other_block, path) = (of_another_block.block.clone(), other.path.clone());
    let mut neighbour = Log::new(VaultRef::new(7, 8));
    neighbour.commit(&[entity("a", b"1")]);
    neighbour.commit(&[entity("a", b"1"), entity("b", b"1"), entity("c", b"1")]);
    let foreign = neighbour.receipt(2, 1, None);
    let lies: Vec<(&str, Lie)> = vec![
        // Corrupt one byte of the transaction after its ID, in the operation or in the client ID.
        (
            "invalid inclusion proof for the transaction",
            Box::new(|receipt| receipt.transaction[20] ^= 1),
        ),
        ("for a different transaction", Box::new(move |receipt| *receipt = other.clone())),
        (
            "block header has height 3, expected 2",
            Box::new(move |receipt| {
                *receipt = of_another_block.clone();
            }),
        ),
        (
            "block header has height 3, expected 2",
            Box::new(move |receipt| {
                receipt.block = other_block.clone();
            }),
        ),
        ("proof for the transaction", Box::new(|receipt| receipt.index = 2)),
        ("proof for the transaction", Box::new(|receipt| receipt.index = 5)),
        ("proof for the transaction", Box::new(move |receipt| receipt.path.clone_from(&path))),
        ("proof for the transaction", Box::new(|receipt| receipt.path.push(Digest::ZERO))),
        ("proof for the block header", Box::new(|receipt| receipt.block.header.tx_count = 4)),
        ("proof for the block header", Box::new(|receipt| receipt.block.header.tx_root.0[3] ^= 1)),
        ("checkpoint belongs to log", Box::new(move |receipt| *receipt = foreign.clone())),
    ];
    for (words, lie) in lies {
        scene.lie_in_receipts(lie);
        let rejected = scene.reader.receipt(VAULT, 2, by_id).await;
        scene.assert_rejected(&before, rejected, words);
    }
    // A server cannot substitute another transaction, whether requested by index or by ID.
    scene.lie_in_receipts(|receipt| receipt.index = 0);
    scene.assert_rejected(&before, scene.receipt(2, 1).await, "proof for the transaction");
    scene.cluster.serve(&scene.node);
    assert_eq!(scene.receipt(2, 1).await.unwrap().proved.transaction, wanted);
}

#[tokio::test]
async fn receipt_from_forked_log_is_rejected() {
    let scene = Fixture::new().await;
    scene.receipt(1, 0).await.unwrap();
    let before = scene.remembered();
    let mut forked = Log::new(VAULT);
    for _ in 0..4 {
        forked.commit(&[entity("config", b"{}")]);
    }
    let honest = std::mem::replace(&mut *scene.cluster.vault.lock(), forked);
    scene.assert_rejected(
        &before,
        scene.receipt(1, 0).await,
        "FORK detected in the log of vault 7/9",
    );
    scene.assert_rejected(&before, scene.reader.extend_checkpoint(VAULT).await, "FORK");
    let list = scene.list(everything()).await;
    scene.assert_rejected(&before, list, "FORK");
    *scene.cluster.vault.lock() = honest;
    scene.receipt(1, 0).await.unwrap();
}

#[tokio::test]
async fn checkpoint_is_stored_only_if_consistent() {
    let scene = Fixture::new().await;
    let first = scene.reader.extend_checkpoint(VAULT).await.unwrap();
    assert_eq!((first.checkpoint.size, first.extended_from, first.signers), (4, None, 1));
    assert_eq!(scene.known(), first.checkpoint);
    scene.cluster.vault.lock().commit(&[entity("a", b"4")]);
    let before = scene.remembered();
    let lie = |change: fn(&mut v1::GetConsistencyProofResponse)| {
        let cluster = scene.cluster.clone();
        scene.node.growths.reply(move |_, request| {
            let mut reply = cluster.consistency(request);
            change(&mut reply);
            Ok(reply)
        });
    };
    let extend = || scene.reader.extend_checkpoint(VAULT);
    lie(|reply| reply.path.clear());
    scene.assert_rejected(&before, extend().await, "FORK");
    lie(|reply| reply.path.push(Digest::ZERO.into()));
    scene.assert_rejected(&before, extend().await, "FORK");
    lie(|reply| reply.note.as_mut().unwrap()[40] ^= 1);
    assert!(extend().await.unwrap_err().is_verification_failure());
    lie(|reply| reply.note = None);
    assert!(matches!(extend().await, Err(ClientError::Malformed("note"))));
    lie(|reply| reply.path = vec![Digest::ZERO.into(); 66]);
    assert!(matches!(extend().await, Err(ClientError::Malformed("path"))));
    assert_eq!(scene.remembered(), before);
    scene.cluster.serve(&scene.node);
    let second = extend().await.unwrap();
    assert_eq!((second.checkpoint.size, second.extended_from), (5, Some(4)));
    // Replaying the old checkpoint is not a fork, but it is stale.
    let before = scene.remembered();
    let note = first.checkpoint.note.clone();
    scene.node.growths.reply(move |_, _| {
        let note = Some(note.clone());
        Ok(v1::GetConsistencyProofResponse { from_size: 4, to_size: 4, path: Vec::new(), note })
    });
    scene.assert_rejected(&before, extend().await, "it has 4 blocks, but 5 are already known");
}

#[tokio::test]
async fn compare_checkpoints_detects_fork() {
    let scene = Fixture::new().await;
    let small = scene.reader.extend_checkpoint(VAULT).await.unwrap().checkpoint;
    scene.cluster.vault.lock().commit(&[entity("a", b"4")]);
    let large = scene.reader.extend_checkpoint(VAULT).await.unwrap().checkpoint;
    assert_eq!(scene.reader.known_checkpoint(VAULT).await.unwrap().as_ref(), Some(&large));
    for (one, other) in [(&small, &large), (&large, &small), (&small, &small)] {
        scene.reader.compare_checkpoints(one, other).await.unwrap();
    }
    let mut forked = small.clone();
    forked.root.0[0] ^= 1;
    for other in [&small, &large] {
        let rejected = scene.reader.compare_checkpoints(&forked, other).await.unwrap_err();
        let ClientError::Verification(error) = rejected else { panic!("{rejected}") };
        let VerificationError::Fork { evidence: Some(evidence), .. } = *error else {
            panic!("{error}")
        };
        assert!(evidence.exists());
    }
    let mut elsewhere = small.clone();
    elsewhere.origin.log_epoch = 1;
    let rejected = scene.reader.compare_checkpoints(&elsewhere, &large).await.unwrap_err();
    assert!(rejected.to_string().contains("known checkpoint belongs to log"), "{rejected}");
}

#[tokio::test]
async fn historical_read_must_match_requested_height() {
    let scene = Fixture::new().await;
    let keys = [StateKey::entity("b"), StateKey::entity("absent")];
    let read = |height| scene.reader.verified_get(VAULT, &keys, VerifiedOptions::at_height(height));
    let reply = read(2).await.unwrap();
    assert_eq!(reply.proved.block.header.height, 2);
    let VerifiedValue::Present { record, value } = &reply.values()[0] else { panic!() };
    assert_eq!((&value[..], record.modified_height), (&b"2"[..], 2));
    assert_eq!(reply.values()[1], VerifiedValue::Absent);
    assert_eq!(read(1).await.unwrap().values()[0], VerifiedValue::Absent);
    let before = scene.remembered();
    assert_eq!(scene.known().size, 4);

    let lie = |change: Box<dyn Fn(&mut VerifiedRead) + Send + Sync>| {
        let cluster = scene.cluster.clone();
        scene.node.verified.reply(move |_, request| {
            let mut reply = cluster.reply(request);
            if request.namespace_id != Some(v1::NamespaceId { id: 0 }) {
                let mut read = VerifiedRead::decode(&reply.package).unwrap();
                change(&mut read);
                reply.package = read.encode();
            }
            Ok(reply)
        });
    };
    let of_newest = scene.cluster.vault.lock().read_at(&keys, None, Some(4));
    let (items, values) = (of_newest.items.clone(), of_newest.items.clone());
    lie(Box::new(move |read| *read = of_newest.clone()));
    scene.assert_rejected(&before, read(2).await, "block header has height 3, expected 2");
    lie(Box::new(move |read| read.items.clone_from(&items)));
    scene.assert_rejected(&before, read(2).await, "proof of key 0");
    lie(Box::new(move |read| read.items[0].value.clone_from(&values[0].value)));
    scene.assert_rejected(
        &before,
        read(2).await,
        "value of key 0 does not match its committed hash",
    );
    lie(Box::new(|read| read.items[0].value = None));
    scene.assert_rejected(&before, read(2).await, "key 0 is present but has no value");
    scene.cluster.serve(&scene.node);
    read(2).await.unwrap();
}

#[tokio::test]
async fn list_is_read_at_height_of_first_page() {
    let scene = Fixture::new().await;
    let all = ["a", "b", "c", "config"];
    assert_eq!(names(&scene.list(everything()).await.unwrap()), all);
    assert_eq!(names(&scene.list(ListSelector::Entities("c".to_owned())).await.unwrap()), all[2..]);
    assert!(scene.list(ListSelector::ResourceType("doc".to_owned())).await.unwrap().is_empty());
    // Writes made while the list is read are not in it.
    let options = VerifiedOptions::default();
    let mut pages = scene.reader.verified_list(VAULT, everything(), 2, options).unwrap();
    let mut items = pages.next_page().await.unwrap().unwrap();
    scene.cluster.vault.lock().commit(&[entity("aa", b"late"), entity("c", b"late")]);
    while let Some(mut page) = pages.next_page().await.unwrap() {
        items.append(&mut page);
    }
    assert_eq!(names(&items), all);
    assert_eq!(pages.block().unwrap().header.height, 3);
    assert_eq!(items[2].value, b"3");
}

/// Removes the second leaf of a page and the corresponding value.
fn omit(page: &mut ListPage) {
    let ListProof::Page(proof) = &mut page.proof else { panic!("not a page") };
    proof.leaves.remove(1);
    page.values.remove(0);
}

#[tokio::test]
async fn list_rejects_incomplete_or_forged_pages() {
    let scene = Fixture::new().await;
    scene.cluster.vault.lock().commit(&[entity("aa", b"late"), entity("c", b"late")]);
    scene.list(everything()).await.unwrap();
    let before = scene.remembered();

    type Lie = Box<dyn Fn(&mut ListPage) + Send + Sync>;
    let whole = |vault: &Log, prefix: &[u8], height| vault.page(prefix, None, Some(height), 100);
    let prefix = everything().prefix();
    let (of_another_height, narrower, skipping, stray) = {
        let vault = scene.cluster.vault.lock();
        (
            vault.page(&prefix, Some(b"\x01aa"), Some(4), 2),
            whole(&vault, b"\x01c", 4),
            vault.page(&prefix, Some(b"\x01b"), Some(4), 2),
            vault.page(&prefix, None, Some(3), 2),
        )
    };
    let empty = whole(&scene.cluster.vault.lock(), b"\x02", 4);
    let lies: Vec<(usize, &str, Lie)> = vec![
        (0, "invalid list proof: computed root does not match", Box::new(omit)),
        (
            0,
            "invalid list proof: computed root does not match",
            Box::new(move |page| *page = stray.clone()),
        ),
        (0, "invalid list proof", Box::new(move |page| *page = narrower.clone())),
        (0, "invalid list proof", Box::new(move |page| *page = empty.clone())),
        (
            0,
            "does not match its committed hash",
            Box::new(|page| page.values[1] = b"forged".to_vec()),
        ),
        (0, "1 values for 2 new leaves", Box::new(|page| drop(page.values.pop()))),
        (0, "3 values for 2 new leaves", Box::new(|page| page.values.push(Vec::new()))),
        (
            1,
            "does not start with the last leaf of the previous page",
            Box::new(move |page| {
                *page = skipping.clone();
            }),
        ),
        (1, "invalid list proof: computed root does not match", Box::new(omit)),
        (1, "does not match its committed hash", Box::new(|page| page.values.swap(0, 1))),
    ];
    for (number, words, lie) in lies {
        scene.lie_in_page(number, lie);
        scene.assert_rejected(&before, scene.list(everything()).await, words);
    }
    // A later page from another height.
    let height = VerifiedOptions::at_height(3);
    scene.lie_in_page(1, move |page| *page = of_another_height.clone());
    let mut pages = scene.reader.verified_list(VAULT, everything(), 2, height).unwrap();
    pages.next_page().await.unwrap();
    let rejected = pages.next_page().await;
    scene.assert_rejected(&before, rejected, "invalid list proof: computed root does not match");
    // After an honest response the same list continues.
    scene.cluster.serve(&scene.node);
    assert_eq!(names(&pages.next_page().await.unwrap().unwrap()), ["c", "config"]);
    assert!(pages.is_complete());
}

#[tokio::test]
async fn list_rejects_early_termination() {
    let scene = Fixture::new().await;
    let cluster = scene.cluster.clone();
    scene.node.lists.reply(move |_, request| {
        let mut reply = cluster.list(request);
        reply.next_page_token = String::new();
        Ok(reply)
    });
    let error = scene.list(everything()).await.unwrap_err();
    assert!(matches!(error, ClientError::Malformed("next_page_token")), "{error}");
}

#[tokio::test]
async fn list_omits_expired_items_by_client_clock() {
    let scene = Fixture::new().await;
    scene.cluster.vault.lock().commit_until(&[entity("b", b"over")], now() - 10);
    scene.cluster.vault.lock().commit_until(&[entity("c", b"still")], now() + 1000);
    let items = scene.list(everything()).await.unwrap();
    assert_eq!(names(&items), ["a", "c", "config"]);
    // At a given height the block's time counts, and the last block is older than the expiry.
    let list =
        scene.reader.whole_verified_list(VAULT, everything(), 10, VerifiedOptions::at_height(4));
    assert_eq!(names(&list.await.unwrap().items), ["a", "b", "c", "config"]);
}

#[tokio::test]
async fn key_history_is_verified_back_to_creation() {
    let scene = Fixture::new().await;
    for value in [&b"third"[..], b"fourth"] {
        scene.cluster.vault.lock().commit(&[entity("config", value)]);
        scene.cluster.vault.lock().commit(&[entity("other", value)]);
    }
    let key = StateKey::entity("config");
    let latest = VerifiedOptions::default();
    let history = scene.reader.key_history(VAULT, &key, 100, latest).await.unwrap();
    let versions: Vec<(u64, &[u8])> = history
        .versions
        .iter()
        .map(|version| (version.record.modified_height, version.value.as_deref().unwrap()))
        .collect();
    assert_eq!(versions, [(6, &b"fourth"[..]), (4, b"third"), (3, b"new"), (1, b"{}")]);
    assert_eq!(history.end, HistoryEnd::Created);
    let some = scene.reader.key_history(VAULT, &key, 2, latest).await.unwrap();
    assert_eq!((some.versions.len(), some.end), (2, HistoryEnd::Limit));
    let from = VerifiedOptions::at_height(3);
    let earlier = scene.reader.key_history(VAULT, &key, 100, from).await.unwrap();
    assert_eq!(earlier.versions.len(), 2);
    let absent = StateKey::entity("absent");
    let none = scene.reader.key_history(VAULT, &absent, 9, latest).await.unwrap();
    assert_eq!((none.versions.len(), none.end), (0, HistoryEnd::Absent));

    // A server that skips versions or ends the history early is rejected. If it reports older heights as pruned, the
    // history is not reported as complete.
    let before = scene.remembered();
    for shown in [0, 1, 2] {
        let cluster = scene.cluster.clone();
        scene.node.verified.reply(move |_, request| {
            let at_height = request.at_height.map(|height| height.min(shown));
            Ok(cluster.reply(&v1::VerifiedGetRequest { at_height, ..request.clone() }))
        });
        let rejected = scene.reader.key_history(VAULT, &key, 100, latest).await;
        scene.assert_rejected(&before, rejected, &format!("block header has height {shown}"));
    }
    let cluster = scene.cluster.clone();
    scene.node.verified.reply(move |_, request| match request.at_height {
        Some(height) if height < 4 => {
            let facts = [("floor", "4"), ("tip", "7")];
            Err(rejection(Code::FailedPrecondition, "HEIGHT_UNAVAILABLE", &facts, None))
        }
        _ => Ok(cluster.reply(request)),
    });
    let short = scene.reader.key_history(VAULT, &key, 100, latest).await.unwrap();
    assert_eq!(short.versions.len(), 2);
    assert_eq!(short.end, HistoryEnd::NotKept { floor: Some(4) });
}

/// Verifies a saved proof offline, as the `verify` command does.
fn check(bytes: &[u8]) -> Result<VerifiedProof, SavedProofError> {
    SavedProof::decode(bytes).and_then(|proof| proof.verify(&bundle(), TimeRule::Any))
}

#[tokio::test]
async fn saved_proofs_of_every_kind_verify_offline() {
    let scene = Fixture::new().await;
    let wanted = scene.cluster.vault.lock().transaction(2, 1);
    let by_id = TransactionChoice::Id(wanted.tx_id);
    let receipt = scene.reader.receipt(VAULT, 2, by_id).await.unwrap().saved_proof();
    let by_index = scene.receipt(2, 1).await.unwrap().saved_proof();
    let keys = [StateKey::entity("b"), StateKey::entity("config")];
    let at_height = VerifiedOptions::at_height(2);
    let read = scene.reader.verified_get(VAULT, &keys, at_height).await.unwrap().saved_proof();
    let list = scene.reader.whole_verified_list(VAULT, everything(), 10, at_height).await.unwrap();
    assert_eq!(names(&list.items), ["a", "b", "c", "config"]);
    let latest = VerifiedOptions::default();
    let empty = ListSelector::Subject { subject: "user:a".to_owned(), resource: None };
    let empty = scene.reader.whole_verified_list(VAULT, empty, 10, latest).await.unwrap();
    let of_system = ListSelector::Entities("vault/".to_owned());
    let of_system = scene.reader.whole_verified_list(VaultRef::SYSTEM, of_system, 10, latest).await;
    for proof in [receipt, by_index] {
        let checked = check(&proof.encode()).unwrap();
        let VerifiedProof::Transaction(checked) = checked else { panic!("{checked:?}") };
        assert_eq!((checked.vault, checked.index), (VAULT, 1));
        assert_eq!(checked.proved.transaction, wanted);
        assert_no_byte_can_change(&proof);
    }
    let checked = check(&read.encode()).unwrap().into_values().unwrap();
    assert_eq!((checked.at_height, checked.proved.block.header.height), (Some(2), 2));
    assert!(
        matches!(&checked.proved.values[0], VerifiedValue::Present { value, .. } if value == b"2")
    );
    assert_no_byte_can_change(&read);
    let newest = scene.reader.verified_get(VAULT, &keys, latest).await.unwrap();
    let vault_entity = [StateKey::entity("vault/7/9")];
    let system = scene.reader.verified_get(VaultRef::SYSTEM, &vault_entity, latest).await.unwrap();
    for (vault, reply) in [(VAULT, newest), (VaultRef::SYSTEM, system)] {
        let checked = check(&reply.saved_proof().encode()).unwrap().into_values().unwrap();
        assert_eq!((checked.vault, checked.at_height), (vault, None));
        assert_eq!(checked.proved.values, reply.values());
        assert_no_byte_can_change(&reply.saved_proof());
        let mut outsider = bundle();
        outsider.voters[0].public_key = [9; 32];
        assert!(reply.saved_proof().verify(&outsider, TimeRule::Any).is_err());
    }
    for (list, count) in [(list, 4), (empty, 0), (of_system.unwrap(), 1)] {
        let checked = check(&list.saved_proof.encode()).unwrap();
        let VerifiedProof::List(checked) = checked else { panic!("{checked:?}") };
        assert_eq!((checked.items.len(), &checked.items), (count, &list.items));
        assert_no_byte_can_change(&list.saved_proof);
    }
    let too_few = scene.reader.whole_verified_list(VAULT, everything(), 3, latest).await;
    assert!(matches!(too_few, Err(ClientError::ListTooLong { max: 3 })));
}

/// A changed byte is detected, or the proved content is the same: the log's own signature may be arbitrary, and the
/// proof of an empty list under one prefix also holds for others on the same path.
fn assert_no_byte_can_change(proof: &SavedProof) {
    let bytes = proof.encode();
    let output = |checked: VerifiedProof| match checked {
        VerifiedProof::Values(values) => format!("{:?}", values.proved.values),
        VerifiedProof::Transaction(checked) => format!("{:?}", checked.proved.transaction),
        VerifiedProof::List(list) => format!("{:?}", list.items),
    };
    let honest = output(check(&bytes).unwrap());
    let (mut tried, mut rejected) = (0, 0);
    for place in (0..bytes.len()).step_by(STRIDE) {
        tried += 1;
        let mut changed = bytes.clone();
        changed[place] ^= 1 << (place % 8);
        match check(&changed) {
            Err(_) => rejected += 1,
            Ok(checked) => assert_eq!(output(checked), honest, "byte {place}"),
        }
    }
    assert!(rejected * 10 > tried * 8, "{rejected} of {tried}");
    assert!(check(&bytes[..bytes.len() - 1]).is_err());
    assert!(check(&[&bytes[..], &[0]].concat()).is_err());
}

#[tokio::test]
async fn saved_list_without_last_page_is_rejected() {
    let scene = Fixture::new().await;
    // Use a page size of one leaf, so that the list has four pages.
    let cluster = scene.cluster.clone();
    scene.node.lists.reply(move |_, request| {
        Ok(cluster.list(&v1::VerifiedListRequest { limit: 1, ..request.clone() }))
    });
    let latest = VerifiedOptions::default();
    let list = scene.reader.whole_verified_list(VAULT, everything(), 10, latest).await.unwrap();
    let bytes = list.saved_proof.encode();
    assert!(check(&bytes).is_ok());
    let last = scene.cluster.vault.lock().page(
        &everything().prefix(),
        Some(StateKey::entity("c").as_bytes()),
        Some(3),
        1,
    );
    let last = last.encode();
    assert!(bytes.ends_with(&last));
    let mut cut = bytes[..bytes.len() - last.len() - 4].to_vec();
    // The number of later pages precedes the length of the first of them.
    let magic = b"list-page/v1\0\0\0\0";
    let first = cut.windows(magic.len()).position(|part| part == magic).unwrap();
    let count = &mut cut[first - 8..first - 4];
    assert_eq!(count, 3u32.to_be_bytes());
    count.copy_from_slice(&2u32.to_be_bytes());
    let error = check(&cut).unwrap_err();
    assert!(error.to_string().contains("pages of the list are missing"), "{error}");
}
