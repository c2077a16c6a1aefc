//! State proofs exported as ICS23, checked by two independent implementations: the `ics23` crate, and npm's
//! `@confio/ics23` if it is installed.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod export;

use std::collections::BTreeSet;

use self::export::{Existence, NonExistence, Step, spec};
use crate::fixture::{Rows, record};
use ics23::commitment_proof::Proof;
use ics23::{CommitmentProof, HostFunctionsProvider, InnerOp, LeafOp, ProofSpec};
use ics23_prost::Message as _;
use ledger_proof::tree::bits;
use ledger_proof::{KeyProof, Presence, StateTree, hash};
use ledger_types::{Digest, StateKey};
use serde_json::json;

/// The only hash function in our spec.
struct Sha256Only;

impl HostFunctionsProvider for Sha256Only {
    fn sha2_256(message: &[u8]) -> [u8; 32] {
        hash::plain(message).0
    }
    fn sha2_512(_: &[u8]) -> [u8; 64] {
        [0; 64]
    }
    fn sha2_512_truncated(_: &[u8]) -> [u8; 32] {
        [0; 32]
    }
    fn keccak_256(_: &[u8]) -> [u8; 32] {
        [0; 32]
    }
    fn ripemd160(_: &[u8]) -> [u8; 20] {
        [0; 20]
    }
    fn blake2b_512(_: &[u8]) -> [u8; 64] {
        [0; 64]
    }
    fn blake2s_256(_: &[u8]) -> [u8; 32] {
        [0; 32]
    }
    fn blake3(_: &[u8]) -> [u8; 32] {
        [0; 32]
    }
}

/// A claim about a key with its proof, and whether it must be accepted.
struct Case {
    name: String,
    root: Digest,
    key: Vec<u8>,
    /// The record, or `None` if the key is claimed to be absent.
    value: Option<Vec<u8>>,
    proof: Vec<u8>,
    is_true: bool,
}

impl Case {
    /// A claim about a present key.
    fn present(name: &str, root: Digest, key: &[u8], value: &[u8], proof: Vec<u8>) -> Case {
        let (name, key, value) = (name.to_owned(), key.to_vec(), Some(value.to_vec()));
        Case { name, root, key, value, proof, is_true: true }
    }

    fn rejected(self) -> Case {
        Case { is_true: false, ..self }
    }
}

/// Runs every checker on every case under `spec`, and compares the results.
fn check_under(test: &str, spec: &[u8], cases: &[Case]) {
    assert!(!cases.is_empty());
    let rules = ProofSpec::decode(spec).unwrap();
    for case in cases {
        assert_eq!(crate_accepts(&rules, case), case.is_true, "{test}: ics23: {}", case.name);
    }
    let shown = |case: &Case| {
        json!({
            "root": hex::encode(case.root.0),
            "key": hex::encode(&case.key),
            "value": case.value.as_ref().map(hex::encode),
            "proof": hex::encode(&case.proof),
        })
    };
    let shown: Vec<_> = cases.iter().map(shown).collect();
    let input = json!({ "spec": hex::encode(spec), "cases": shown });
    let Some(outcomes) = crate::checkers::node(test, &input) else { return };
    let outcomes = outcomes.as_array().unwrap();
    assert_eq!(outcomes.len(), cases.len());
    for (case, outcome) in cases.iter().zip(outcomes) {
        assert_eq!(*outcome, case.is_true, "{test}: @confio/ics23: {}", case.name);
    }
}

fn check(test: &str, cases: &[Case]) {
    check_under(test, &spec(), cases);
}

fn crate_accepts(spec: &ProofSpec, case: &Case) -> bool {
    let Ok(proof) = CommitmentProof::decode(&case.proof[..]) else { return false };
    let root = case.root.0.to_vec();
    match &case.value {
        Some(value) => {
            ics23::verify_membership::<Sha256Only>(&proof, spec, &root, &case.key, value)
        }
        None => ics23::verify_non_membership::<Sha256Only>(&proof, spec, &root, &case.key),
    }
}

/// A state tree with rows.
struct State {
    tree: StateTree,
    rows: Rows,
}

/// Keys of all kinds: short, long, one a prefix of another, non-ASCII.
fn some_keys(count: usize) -> Vec<StateKey> {
    let key = |number: usize| match number % 5 {
        0 if number == 0 => StateKey::descriptor(),
        0 => StateKey::entity(&"ab".repeat(number)),
        1 => StateKey::entity(&format!("user/{}", number * 7919 % 1009)),
        2 => StateKey::by_resource(&format!("doc:{}", number / 10), &number.to_string(), "user:ä"),
        3 => StateKey::by_subject(&format!("doc:{number}"), "owner", "user:b"),
        _ => StateKey::entity(&format!("{}\u{10ffff}", "x".repeat(number))),
    };
    (0..count).map(key).collect::<BTreeSet<_>>().into_iter().collect()
}

impl State {
    fn new(keys: &[StateKey]) -> State {
        let mut state = State { tree: StateTree::empty(), rows: Rows::default() };
        for (number, key) in keys.iter().enumerate() {
            let record = record(number as u64);
            state.tree.apply(&[(key, Some(record.hash()))], &state.rows).unwrap();
            state.rows.0.insert(key.as_bytes().to_vec(), (record, Vec::new()));
        }
        state
    }

    fn root(&mut self) -> Digest {
        self.tree.root()
    }

    fn keys(&self) -> Vec<Vec<u8>> {
        self.rows.0.keys().cloned().collect()
    }

    fn prove(&mut self, key: &[u8]) -> KeyProof {
        self.tree.prove(key, &self.rows).unwrap()
    }

    /// Builds the ICS23 existence proof of a present key.
    fn existence(&mut self, key: &[u8]) -> Existence {
        let proof = self.prove(key);
        assert_eq!(proof.leaf_key, key);
        assert!(matches!(proof.verify(&self.root(), key), Ok(Presence::Present(_))));
        Existence::of_leaf(&proof)
    }

    fn presence_case(&mut self, key: &[u8]) -> Case {
        let existence = self.existence(key);
        let name = format!("{} is present", hex::encode(key));
        Case::present(&name, self.root(), key, &existence.value, existence.encode())
    }

    /// Builds the ICS23 non-existence proof of an absent key.
    fn absence(&mut self, key: &[u8]) -> NonExistence {
        assert_eq!(self.prove(key).verify(&self.root(), key), Ok(Presence::Absent));
        let left = self.rows.0.range(..key.to_vec()).next_back().map(|(key, _)| key.clone());
        let right = self.rows.0.range(key.to_vec()..).next().map(|(key, _)| key.clone());
        let [left, right] = [left, right].map(|key| key.map(|key| self.prove(&key)));
        NonExistence::between(key, left.as_ref(), right.as_ref()).expect("there is a neighbour")
    }

    fn absence_case(&mut self, key: &[u8], proof: NonExistence, is_true: bool) -> Case {
        let neighbour = |side: Option<&Existence>| side.map(|found| hex::encode(&found.key));
        let (left, right) = (neighbour(proof.left.as_ref()), neighbour(proof.right.as_ref()));
        let name = format!("{} is absent between {left:?} and {right:?}", hex::encode(key));
        let (root, proof) = (self.root(), proof.encode());
        Case { name, root, key: key.to_vec(), value: None, proof, is_true }
    }

    /// Absent keys: before the first, after the last, and close to present ones.
    fn absent_keys(&self) -> Vec<Vec<u8>> {
        let mut absent = BTreeSet::from([vec![0x00, 0x00], vec![0xff; 40]]);
        for key in self.keys() {
            absent.insert([&key[..], &[0]].concat());
            absent.insert([&key[..key.len() - 1], &[key[key.len() - 1].wrapping_sub(1)]].concat());
            absent.insert(key[..key.len() - 1].to_vec());
        }
        let is_absent = |key: &Vec<u8>| !key.is_empty() && !self.rows.0.contains_key(key);
        absent.into_iter().filter(is_absent).collect()
    }
}

/// Builds a state with 40 keys for the forgery tests.
fn state_with_forty_keys() -> State {
    State::new(&some_keys(40))
}

#[test]
#[ignore = "make test-all"]
fn existence_and_non_existence_verify_for_all_tree_sizes() {
    for count in [1, 2, 3, 4, 7, 16, 33, 100, 400] {
        let mut state = State::new(&some_keys(count));
        let mut cases = Vec::new();
        for key in state.keys() {
            cases.push(state.presence_case(&key));
        }
        let absent = state.absent_keys();
        let first_and_last =
            |key: &&Vec<u8>| state.keys()[0] > **key || state.keys()[count - 1] < **key;
        assert_eq!(state.keys().len(), count);
        assert!(absent.iter().filter(first_and_last).count() > 0, "the ends are among them");
        for key in absent.iter().step_by(if count > 100 { 3 } else { 1 }) {
            let proof = state.absence(key);
            cases.push(state.absence_case(key, proof, true));
        }
        check("presence_and_absence", &cases);
    }
}

#[test]
#[ignore = "make test-all"]
fn non_existence_lacks_left_neighbor_only_without_descriptor() {
    // Key 0x00 is the smallest possible key, so in a vault nothing is absent before it.
    let mut state = state_with_forty_keys();
    let absence = state.absence(&[0x00, 0x00]);
    assert_eq!(absence.left.unwrap().key, StateKey::descriptor().as_bytes());
    let mut headless = State::new(&some_keys(40)[1..]);
    let key = StateKey::descriptor().as_bytes().to_vec();
    let absence = headless.absence(&key);
    assert_eq!(absence.left, None);
    let case = headless.absence_case(&key, absence, true);
    check("before_all", &[case]);
    assert_eq!(NonExistence::between(&key, None, None), None);
}

#[test]
#[ignore = "make test-all"]
fn non_existence_with_non_adjacent_leaves_is_rejected() {
    let mut state = state_with_forty_keys();
    let keys = state.keys();
    let mut cases = Vec::new();
    for (place, gap) in [(0, 2), (3, 2), (10, 5), (20, 19), (0, 39)] {
        let (left, right) = (&keys[place], &keys[place + gap]);
        let (left_proof, right_proof) = (state.prove(left), state.prove(right));
        // A present key, and an absent one with other neighbors.
        let hidden = keys[place + 1].clone();
        for key in [hidden.clone(), [&hidden[..], &[0]].concat()] {
            let forged = NonExistence::between(&key, Some(&left_proof), Some(&right_proof));
            cases.push(state.absence_case(&key, forged.unwrap(), false));
        }
    }
    check("no_neighbours", &cases);
}

#[test]
#[ignore = "make test-all"]
fn non_existence_with_omitted_neighbor_is_rejected() {
    let mut state = state_with_forty_keys();
    let keys = state.keys();
    let mut cases = Vec::new();
    for place in [1, 5, 20, 38] {
        let proof = state.prove(&keys[place]);
        let after = NonExistence::between(&keys[place + 1], Some(&proof), None).unwrap();
        cases.push(state.absence_case(&keys[place + 1], after, false));
        let before = NonExistence::between(&keys[place - 1], None, Some(&proof)).unwrap();
        cases.push(state.absence_case(&keys[place - 1], before, false));
    }
    check("not_the_end", &cases);
}

#[test]
#[ignore = "make test-all"]
fn non_existence_of_present_key_is_rejected() {
    let mut state = state_with_forty_keys();
    let keys = state.keys();
    let mut cases = Vec::new();
    for place in [0, 7, 20, 39] {
        let own = state.prove(&keys[place]);
        let left = place.checked_sub(1).map(|place| state.prove(&keys[place]));
        let right = keys.get(place + 1).cloned().map(|key| state.prove(&key));
        for (left, right) in [(left.as_ref(), Some(&own)), (Some(&own), right.as_ref())] {
            let forged = NonExistence::between(&keys[place], left, right).unwrap();
            cases.push(state.absence_case(&keys[place], forged, false));
        }
        // Without neighbors, and with swapped neighbors.
        let none = NonExistence { key: keys[place].clone(), left: None, right: None };
        cases.push(state.absence_case(&keys[place], none, false));
        if left.is_some() && right.is_some() {
            let turned = NonExistence::between(&keys[place], right.as_ref(), left.as_ref());
            cases.push(state.absence_case(&keys[place], turned.unwrap(), false));
        }
    }
    check("own_leaf", &cases);
}

/// Applies `change` to an encoded existence proof.
fn modify_existence_proof(
    proof: &[u8],
    change: impl FnOnce(&mut ics23::ExistenceProof),
) -> Vec<u8> {
    let proof = CommitmentProof::decode(proof).unwrap();
    let Some(Proof::Exist(mut existence)) = proof.proof else { panic!("not a proof of presence") };
    change(&mut existence);
    CommitmentProof { proof: Some(Proof::Exist(existence)) }.encode_to_vec()
}

fn leaf(proof: &mut ics23::ExistenceProof) -> &mut LeafOp {
    proof.leaf.as_mut().unwrap()
}

#[test]
#[ignore = "make test-all"]
fn existence_with_leaf_branch_confusion_is_rejected() {
    let mut state = state_with_forty_keys();
    let (root, key) = (state.root(), state.keys()[9].clone());
    let honest = state.existence(&key);
    // The hash input of the top branch is 0x02, the bit and two hashes; that of a leaf has the same length. The leaf op
    // lets the forger choose its prefix, if that starts as the spec requires.
    let top = honest.path.last().unwrap().clone();
    let pose = |prefix: Vec<u8>| {
        modify_existence_proof(&honest.encode(), |proof| {
            leaf(proof).prefix = prefix;
            (proof.key, proof.value) = (b"forged".to_vec(), b"forged".to_vec());
            proof.path.clear();
        })
    };
    let case = |name: &str, key: &[u8], value: &[u8], proof| {
        Case::present(name, root, key, value, proof).rejected()
    };
    let prefixes = [top.prefix.clone(), [&[0][..], &top.prefix].concat(), vec![0]];
    let mut cases: Vec<Case> = prefixes
        .into_iter()
        .map(|prefix| case("a branch as a leaf", b"forged", b"forged", pose(prefix)))
        .collect();
    // The reverse: bytes of the leaf are used as a step's prefix, its last hash as the child.
    let as_step = modify_existence_proof(&honest.encode(), |proof| {
        let mut prefix = vec![0, 0x20];
        prefix.extend(hash::plain(&key).0);
        prefix.push(0x20);
        proof.path.insert(0, InnerOp { hash: 1, prefix, suffix: Vec::new() });
    });
    cases.push(case("a leaf as a branch", &key, &honest.value, as_step));
    check("posing", &cases);
}

/// Returns the exported proof spec, modified for a tree whose leaves contain unhashed keys.
fn spec_with_plain_keys() -> Vec<u8> {
    let mut spec = ProofSpec::decode(&spec()[..]).unwrap();
    spec.leaf_spec.as_mut().unwrap().prehash_key = 0;
    spec.encode_to_vec()
}

#[test]
#[ignore = "make test-all"]
fn existence_of_key_suffix_is_rejected_with_prehashed_keys() {
    // The key's owner appends a length and the key to be forged. If leaves contain plain keys, the front of the key
    // moves into the leaf's prefix, and the root then contains a key that was never set: both checkers accept it. The
    // record stays the same, which is all that a grant needs.
    let forged = StateKey::by_resource("doc:1", "owner", "user:eve");
    let front = StateKey::entity("note");
    let mut tail = vec![u8::try_from(forged.as_bytes().len()).unwrap()];
    tail.extend(forged.as_bytes());
    let long = [front.as_bytes(), &tail].concat();
    let value = record(1).encode();
    let mut prefix = vec![0, u8::try_from(long.len()).unwrap()];
    prefix.extend(front.as_bytes());
    let forge = |honest: &[u8], prehash_key| {
        modify_existence_proof(honest, |proof| {
            leaf(proof).prefix = prefix.clone();
            leaf(proof).prehash_key = prehash_key;
            proof.key = forged.as_bytes().to_vec();
        })
    };
    let honest = Existence { key: long.clone(), value, path: Vec::new() };
    let case = |name: &str, root, key: &[u8], proof| Case::present(name, root, key, &value, proof);

    let mut plain_leaf = vec![u8::try_from(long.len()).unwrap()];
    plain_leaf.extend(&long);
    plain_leaf.push(0x20);
    plain_leaf.extend(hash::plain(&value).0);
    let plain_root = hash::leaf(&plain_leaf);
    let plain_honest =
        modify_existence_proof(&honest.encode(), |proof| leaf(proof).prehash_key = 0);
    let plain_forged = forge(&honest.encode(), 0);
    check_under(
        "tail_of_plain_keys",
        &spec_with_plain_keys(),
        &[
            case("the key itself", plain_root, &long, plain_honest),
            case("its tail", plain_root, forged.as_bytes(), plain_forged),
        ],
    );

    let root = hash::state_leaf(&long, &hash::plain(&value));
    let tail = |name, prehash_key| {
        case(name, root, forged.as_bytes(), forge(&honest.encode(), prehash_key)).rejected()
    };
    let itself = case("the key itself", root, &long, honest.encode());
    check("tail", &[itself, tail("its tail", 1), tail("its tail, not hashed", 0)]);
}

#[test]
#[ignore = "make test-all"]
fn duplicate_key_passes_ics23_but_fails_native_verification() {
    // A root built for this purpose, with a leaf of the same key on both sides. This is why clients verify native
    // key proofs instead of ICS23.
    let key = StateKey::entity("grant");
    let records = [record(1), record(2)].map(|record| record.encode());
    let leaves = records.map(|record| hash::state_leaf(key.as_bytes(), &hash::plain(&record)));
    let bit = 12;
    let root = hash::branch(bit, &leaves[0], &leaves[1]);
    let branch = |side: usize| {
        let bytes = [&[2, 0, 12], &leaves[1 - side].0[..]].concat();
        let (prefix, suffix) = match side {
            0 => (bytes[..3].to_vec(), bytes[3..].to_vec()),
            _ => (bytes, Vec::new()),
        };
        Step { prefix, suffix }
    };
    let case = |side: usize| {
        let existence = Existence {
            key: key.as_bytes().to_vec(),
            value: records[side],
            path: vec![branch(side)],
        };
        let (name, proof) = (format!("record {side}"), existence.encode());
        Case::present(&name, root, key.as_bytes(), &records[side], proof)
    };
    check("equivocation", &[case(0), case(1)]);
    let ours = |side: usize| {
        let path = vec![(bit, leaves[1 - side])];
        let proof = KeyProof { path, leaf_key: key.as_bytes().to_vec(), record: records[side] };
        proof.verify(&root, key.as_bytes()).is_ok()
    };
    assert_eq!([ours(0), ours(1)].iter().filter(|held| **held).count(), 1);
    assert!(ours(bits::side(key.as_bytes(), bit)));
}

#[test]
#[ignore = "make test-all"]
fn proof_with_flipped_bit_is_rejected() {
    let mut state = state_with_forty_keys();
    let key = state.keys()[9].clone();
    let absent = [&key[..], &[0]].concat();
    let (existence, absence) = (state.existence(&key), state.absence(&absent));
    let mut cases = vec![state.presence_case(&key), state.absence_case(&absent, absence, true)];
    let claim = |name: &str, value: Option<[u8; 93]>, proof| {
        let key = if value.is_some() { &key } else { &absent };
        let (name, key, value) = (name.to_owned(), key.clone(), value.map(Vec::from));
        Case { name, root: cases[0].root, key, value, proof, is_true: false }
    };
    let mut forged = Vec::new();
    for (place, changed) in changed_bytes(&existence).into_iter().enumerate() {
        let name = format!("change {place}");
        forged.push(claim(&name, Some(existence.value), changed.encode()));
    }
    let absence = state.absence(&absent);
    let [left, right] = [&absence.left, &absence.right].map(|side| side.as_ref().unwrap());
    for (place, changed) in changed_bytes(left).into_iter().enumerate() {
        let absence = NonExistence { left: Some(changed), ..absence.clone() };
        forged.push(claim(&format!("change {place} on the left"), None, absence.encode()));
    }
    for (place, changed) in changed_bytes(right).into_iter().enumerate() {
        let absence = NonExistence { right: Some(changed), ..absence.clone() };
        forged.push(claim(&format!("change {place} on the right"), None, absence.encode()));
    }
    assert!(forged.len() > 1000);
    cases.extend(forged);
    check("changed_bytes", &cases);
}

/// Returns corrupted copies of the proof, each with a bit flipped in a different byte.
fn changed_bytes(honest: &Existence) -> Vec<Existence> {
    let mut all = Vec::new();
    let mut flip = |bytes: fn(&mut Existence, usize) -> &mut [u8], part: usize| {
        for offset in 0..bytes(&mut honest.clone(), part).len() {
            let mut changed = honest.clone();
            bytes(&mut changed, part)[offset] ^= 1 << (offset % 8);
            all.push(changed);
        }
    };
    flip(|proof, _| &mut proof.key, 0);
    flip(|proof, _| &mut proof.value, 0);
    for step in 0..honest.path.len() {
        flip(|proof, step| &mut proof.path[step].prefix, step);
        flip(|proof, step| &mut proof.path[step].suffix, step);
    }
    all
}
