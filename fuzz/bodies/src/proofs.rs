//! Proofs as clients receive them: headers, key and list proofs, verified reads, receipts, and the tree pages that
//! proofs are made from.

use std::cell::Cell;

use ledger_proof::{
    BlockHeader, KeyProof, ListCheck, ListPage, ListProof, ListReadRequest, Origin, ReadFault,
    ReadHeight, ReadRequest, Receipt, ReceiptRequest, StateTree, TimeRule, Transaction,
    TransactionChoice, TreeAnchor, TreeStore, Trust, VerifiedList, VerifiedRead,
};
use ledger_types::{Digest, StateKey, TxId, VaultRef};

use crate::{DecodeOutcome, canonical, trust};

pub(crate) fn block_header(input: &[u8]) -> DecodeOutcome {
    canonical(input, BlockHeader::decode, |header| header.encode().to_vec())
}

/// Fuzzes the decoding of an inclusion or exclusion proof, and checks that it fails against an arbitrary root.
pub(crate) fn key_proof(input: &[u8]) -> DecodeOutcome {
    let outcome = canonical(input, KeyProof::decode, KeyProof::encode);
    if let Ok(proof) = KeyProof::decode(input) {
        for key in [proof.leaf_key.as_slice(), &[0], &[1, b'k'], &[]] {
            let checked = proof.verify(&Digest([7; 32]), key);
            assert!(checked.is_err(), "proof verified against an arbitrary root");
        }
    }
    outcome
}

/// Fuzzes the decoding and verification of a list proof. The input is `root ‖ prefix length u8 ‖ prefix ‖ proof`. The
/// proof is verified against the given root and against an impossible one.
pub(crate) fn list_proof(input: &[u8]) -> DecodeOutcome {
    let Some((root, rest)) = input.split_first_chunk() else { return DecodeOutcome::Rejected };
    let Some((&len, rest)) = rest.split_first() else { return DecodeOutcome::Rejected };
    let Some((prefix, bytes)) = rest.split_at_checked(usize::from(len)) else {
        return DecodeOutcome::Rejected;
    };
    let outcome = canonical(bytes, ListProof::decode, ListProof::encode);
    let Ok(proof) = ListProof::decode(bytes) else { return outcome };
    let Ok(mut check) = ListCheck::new(Digest(*root), prefix, 0) else {
        assert!(prefix.is_empty(), "short prefixes are legal");
        return outcome;
    };
    if let Ok(items) = check.accept(&proof) {
        assert!(items.is_sorted_by(|left, right| left.key < right.key), "items ascend");
        assert!(items.iter().all(|item| item.key.starts_with(prefix)), "items are of the list");
        assert_eq!(
            check.kept_key(),
            items.last().map(|item| &item.key[..]),
            "the last key is the cursor"
        );
        assert!(check.accept(&proof).is_err(), "a page was accepted as its own successor");
    }
    let mut elsewhere = ListCheck::new(Digest([7; 32]), prefix, 0).expect("a legal prefix");
    assert!(elsewhere.accept(&proof).is_err(), "proof verified against an arbitrary root");
    outcome
}

/// The origin of the log in the samples.
fn origin() -> Origin {
    Origin { domain: "test.ledger".to_owned(), vault: VaultRef::new(7, 9), log_epoch: 0 }
}

/// Fuzzes the decoding of a verified read response, and verifies the response for the keys that it contains.
pub(crate) fn verified_read(input: &[u8]) -> DecodeOutcome {
    let outcome = canonical(input, VerifiedRead::decode, VerifiedRead::encode);
    if let Ok(read) = VerifiedRead::decode(input) {
        let fallback = || StateKey::entity("k");
        let key_of = |key: &[u8]| StateKey::from_bytes(key).unwrap_or_else(fallback);
        let keys: Vec<StateKey> =
            read.items.iter().map(|item| key_of(&item.proof.leaf_key)).collect();
        let (origin, bundle) = (origin(), trust::sample_bundle());
        let voters = [bundle.system_voters()];
        let trust = Trust { bundle: &bundle, voters: &voters, times: TimeRule::Any, memory: None };
        for at in
            [ReadHeight::Latest { min_height: 0 }, ReadHeight::Height(read.block.header.height)]
        {
            let request = ReadRequest { origin: &origin, at, keys: &keys };
            if let Ok(reply) = read.verify(&request, &trust, None) {
                assert_eq!(reply.values.len(), keys.len(), "one value for each key");
                assert_eq!(reply.block.header, read.block.header, "the header that was sent");
            }
        }
    }
    outcome
}

/// Fuzzes the decoding of the first response or a later page of a verified list. A first response is also verified for
/// prefixes of its own leaves.
pub(crate) fn verified_list(input: &[u8]) -> DecodeOutcome {
    if let Ok(page) = ListPage::decode(input) {
        assert_eq!(page.encode(), input, "one list page has one encoding");
        return DecodeOutcome::Accepted;
    }
    let outcome = canonical(input, VerifiedList::decode, VerifiedList::encode);
    if let Ok(list) = VerifiedList::decode(input) {
        let (origin, bundle) = (origin(), trust::sample_bundle());
        let voters = [bundle.system_voters()];
        let trust = Trust { bundle: &bundle, voters: &voters, times: TimeRule::Any, memory: None };
        let first = match &list.page.proof {
            ListProof::Empty(proof) => &proof.leaf_key[..],
            ListProof::Whole(proof) => proof.leaves.first().map_or(&[][..], |leaf| &leaf.key[..]),
            ListProof::Page(proof) => proof.leaves.first().map_or(&[][..], |leaf| &leaf.key[..]),
        };
        for len in [1, first.len() / 2, first.len()] {
            let prefix = &first[..len.min(first.len())];
            let at = ReadHeight::Height(list.block.header.height);
            let probe = ListReadRequest { origin: &origin, at, prefix };
            if let Ok((progress, items)) = list.verify(&probe, &trust, None) {
                assert!(items.len() <= list.page.values.len(), "no item without its value");
                assert_eq!(progress.block().header, list.block.header, "the header that was sent");
            }
        }
    }
    outcome
}

/// Fuzzes the decoding of a write receipt, and verifies the receipt for the transaction that it contains.
pub(crate) fn receipt(input: &[u8]) -> DecodeOutcome {
    let outcome = canonical(input, Receipt::decode, Receipt::encode);
    if let Ok(receipt) = Receipt::decode(input) {
        let transaction = Transaction::decode(&receipt.transaction);
        let tx_id = transaction.as_ref().map_or(TxId([0; 16]), |transaction| transaction.tx_id);
        let (origin, bundle) = (origin(), trust::sample_bundle());
        let voters = [bundle.system_voters()];
        let trust = Trust { bundle: &bundle, voters: &voters, times: TimeRule::Any, memory: None };
        let height = receipt.block.header.height;
        let request =
            ReceiptRequest { origin: &origin, height, transaction: TransactionChoice::Id(tx_id) };
        if let Ok(verified) = receipt.verify(&request, &trust, None) {
            assert_eq!(Ok(verified.transaction), transaction, "the transaction that was sent");
        }
    }
    outcome
}

/// A tree store that returns the input for every page and has no leaves.
struct OnePage<'a> {
    page: &'a [u8],
    pages_read: Cell<u32>,
}

impl TreeStore for OnePage<'_> {
    fn page(&self, _: u64, _: u64) -> Result<Option<Vec<u8>>, ReadFault> {
        self.pages_read.set(self.pages_read.get() + 1);
        Ok(Some(self.page.to_vec()))
    }

    fn scan(&self, _: &[u8], _: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), ReadFault> {
        Ok(())
    }
}

/// Fuzzes the decoding of a state tree page. The input is `length u8 ‖ encoded TreeAnchor ‖ page`. The tree must detect
/// any corruption, even a page that refers to itself.
pub(crate) fn tree_page(input: &[u8]) -> DecodeOutcome {
    let Some((&len, rest)) = input.split_first() else { return DecodeOutcome::Rejected };
    let Some((anchor, page)) = rest.split_at_checked(usize::from(len)) else {
        return DecodeOutcome::Rejected;
    };
    let outcome = canonical(anchor, TreeAnchor::decode, TreeAnchor::encode);
    let Ok(anchor) = TreeAnchor::decode(anchor) else { return outcome };
    let store = OnePage { page, pages_read: Cell::new(0) };
    let mut found = DecodeOutcome::Rejected;
    for key in [&[0][..], &[1, b'k'], &[2, 0xFF, 0xFF]] {
        let mut tree = StateTree::open(&anchor);
        // The store has no leaves, so every proof fails. The input counts as accepted if the traversal read a page.
        let proved = tree.prove(key, &store);
        assert!(proved.is_err(), "there are no leaves");
        if store.pages_read.get() > 0 {
            found = DecodeOutcome::Accepted;
        }
    }
    found
}
