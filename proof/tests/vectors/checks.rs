//! Evaluates the golden vectors of key proofs and verified reads from their JSON alone.
//!
//! Panics on a malformed vector. Also included by the WebAssembly check in `proof/wasm`.

use ledger_proof::{
    KeyProof, Origin, Presence, ReadHeight, ReadRequest, TimeRule, Trust, TrustBundle,
    VerifiedCheckpoint, VerifiedRead, VerifiedValue, Voter, VoterSet,
};
use ledger_types::{Digest, StateKey};
use serde_json::{Value, json};

/// The client state described by a vector.
pub(crate) struct Client {
    pub(crate) origin: Origin,
    pub(crate) known: Option<VerifiedCheckpoint>,
    bundle: TrustBundle,
    voters: Vec<VoterSet>,
    now: u64,
}

impl Client {
    pub(crate) fn of(vector: &Value) -> Client {
        let known = (!vector["known"].is_null()).then(|| bytes(vector, "known"));
        Client {
            origin: Origin::parse(text(vector, "origin")).expect("an origin"),
            known: known.map(|known| VerifiedCheckpoint::decode(&known).expect("a checkpoint")),
            bundle: TrustBundle::decode(&bytes(vector, "bundle")).expect("a bundle"),
            voters: voter_sets(vector),
            now: vector["now"].as_u64().expect("a time"),
        }
    }

    pub(crate) fn trust(&self) -> Trust<'_> {
        let times = TimeRule::Now(self.now);
        Trust { bundle: &self.bundle, voters: &self.voters, times, memory: None }
    }
}

pub(crate) fn check_key_proof(vector: &Value) -> Value {
    let Ok(proof) = KeyProof::decode(&bytes(vector, "proof")) else { return json!("refused") };
    let root = Digest::from_slice(&bytes(vector, "state_root")).expect("a root has 32 bytes");
    match proof.verify(&root, &bytes(vector, "key")) {
        Ok(Presence::Present(_)) => json!("present"),
        Ok(Presence::Absent) => json!("absent"),
        Err(_) => json!("refused"),
    }
}

pub(crate) fn check_read(vector: &Value) -> Value {
    let Ok(read) = VerifiedRead::decode(&bytes(vector, "answer")) else { return json!("refused") };
    let keys = items(&vector["keys"]).iter().map(|key| StateKey::from_bytes(&unhex(key)));
    let Some(keys) = keys.collect::<Option<Vec<StateKey>>>() else { return json!("refused") };
    let client = Client::of(vector);
    let request = ReadRequest { origin: &client.origin, at: read_at(vector), keys: &keys };
    let emit = |value: &VerifiedValue| match value {
        VerifiedValue::Present { value, .. } => json!({"present": hex::encode(value)}),
        VerifiedValue::Expired { .. } => json!("expired"),
        VerifiedValue::Absent => json!("absent"),
    };
    match read.verify(&request, &client.trust(), client.known.as_ref()) {
        Ok(reply) => reply.values.iter().map(emit).collect(),
        Err(_) => json!("refused"),
    }
}

pub(crate) fn read_at(vector: &Value) -> ReadHeight {
    match vector["at"]["height"].as_u64() {
        Some(height) => ReadHeight::Height(height),
        None => {
            let min_height = vector["at"]["latest"]["min_height"].as_u64().expect("a height");
            ReadHeight::Latest { min_height }
        }
    }
}

pub(crate) fn voter_sets(vector: &Value) -> Vec<VoterSet> {
    let voter = |voter: &Value| Voter {
        name: text(voter, "name").to_owned(),
        public_key: bytes(voter, "public_key").try_into().expect("a key has 32 bytes"),
    };
    let sets = items(&vector["voter_sets"]).iter();
    sets.map(|set| VoterSet { voters: items(set).iter().map(voter).collect() }).collect()
}

pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().expect("a list")
}

pub(crate) fn text<'a>(vector: &'a Value, field: &str) -> &'a str {
    vector[field].as_str().unwrap_or_else(|| panic!("{field} of {vector}"))
}

pub(crate) fn bytes(vector: &Value, field: &str) -> Vec<u8> {
    unhex(&vector[field])
}

pub(crate) fn unhex(value: &Value) -> Vec<u8> {
    hex::decode(value.as_str().expect("a text")).expect("hexadecimal digits")
}
