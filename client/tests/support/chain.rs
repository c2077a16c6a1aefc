//! A cluster's logs in memory, with real state trees and signatures, as the data source of a test's node.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{SystemTime, UNIX_EPOCH};

use ledger_client::{ClientConfig, TrustSource, write_bundle};
use ledger_proof::block_log::consistency_path;
use ledger_proof::system_entity::{
    NamespaceEntity, NamespaceNameEntity, NamespaceState, NodeEntity, NodeState, RetentionMode,
    ShardEntity, ShardReplica, SystemEntity as _, VaultEntity, VaultState, namespace_key,
    namespace_name_key, node_key, shard_key, vault_key,
};
use ledger_proof::trust::BundleVoter;
use ledger_proof::{
    AppliedOperation, BlockHeader, BlockProof, Checkpoint, ListLimits, ListPage, ListProof,
    NodeKey, ReadItem, Receipt, Record, SignedNote, StateTree, Threshold, TimeRule, Transaction,
    TrustBundle, VerifiedCheckpoint, VerifiedList, VerifiedRead,
};
use ledger_proto::convert::block::wire_block;
use ledger_proto::convert::{ids, lists, reads};
use ledger_proto::v1;
use ledger_proto::v1::get_receipt_request::Transaction as Choice;
use ledger_types::{
    Dedup, Digest, NamespaceId, NodeId, Operation, Outcome, OwnerEpoch, ReplicaId, ShardId,
    StateKey, StoreId, TxId, VaultRef,
};
use parking_lot::Mutex;

use self::memory::{DOMAIN, Rows, Vault};
use super::{Node, VAULT, config};

#[path = "../../../proof/tests/fixture/memory.rs"]
mod memory;

const SHARD: ShardId = ShardId(3);

pub fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// Start time of this test process: bundles and blocks created at different moments must be equal.
fn process_start_time() -> u64 {
    static BEGAN: OnceLock<u64> = OnceLock::new();
    *BEGAN.get_or_init(now)
}

pub fn node_key_of(number: u8) -> NodeKey {
    NodeKey::from_seed(&[number; 32])
}

pub fn bundle() -> TrustBundle {
    bundle_of(&[1], Threshold::Fixed(1))
}

/// A bundle with these nodes as voters.
pub fn bundle_of(voters: &[u8], threshold: Threshold) -> TrustBundle {
    let voter = |&number: &u8| BundleVoter {
        node: NodeId(number.into()),
        name: format!("n{number}"),
        public_key: node_key_of(number).public_key(),
    };
    TrustBundle {
        domain: DOMAIN.to_owned(),
        sequence: 1,
        issued_at: process_start_time() - 1000,
        expires_at: process_start_time() + 100_000,
        system_log_epoch: 0,
        threshold,
        floor: 1,
        max_age_seconds: 600,
        skew_seconds: 60,
        voters: voters.iter().map(voter).collect(),
    }
}

/// The files in a client's state directory.
pub fn remembered(state: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = std::fs::read_dir(state).unwrap().map(|entry| entry.unwrap().path());
    let kept = entries.filter(|path| path.extension().is_some_and(|name| name == "checkpoint"));
    kept.map(|path| (path.display().to_string(), std::fs::read(&path).unwrap())).collect()
}

/// The checkpoint of a vault's log in a client's state directory, which has one file for each log.
pub fn known(state: &Path, vault: VaultRef) -> VerifiedCheckpoint {
    let all = remembered(state).into_values();
    let all = all.map(|bytes| VerifiedCheckpoint::decode(&bytes).unwrap());
    let mut known: Vec<_> = all.filter(|one| one.origin.vault == vault).collect();
    assert_eq!(known.len(), 1);
    known.remove(0)
}

/// Returns the configuration of a client that trusts this bundle.
pub fn verifying(address: &str, state: &Path, trust: &TrustBundle) -> ClientConfig {
    let file = state.join("handed-over.bundle");
    write_bundle(&file, trust).unwrap();
    let (trust, state_dir) = (TrustSource::File(file), Some(state.to_owned()));
    ClientConfig { trust, state_dir, ..config(&[address]) }
}

/// Makes `node` return these bundles or links to clients that request those after sequence number `after`.
pub fn show_bundles(node: &Node, after: u64, bundles: Vec<Vec<u8>>) {
    node.bundles.reply(move |_, request| {
        let bundles = if request.from_sequence == after { bundles.clone() } else { Vec::new() };
        Ok(v1::GetTrustBundleResponse { bundles, voter_sets: Vec::new() })
    });
}

/// Parses both checkpoints of [`VAULT`] from a fork evidence file, and verifies their signatures regardless of age.
pub fn convicting(evidence: &Path, trust: &TrustBundle) -> [Checkpoint; 2] {
    let kept = std::fs::read_to_string(evidence).unwrap();
    let origin = format!("{}/ns/7/vault/9/0\n", trust.domain);
    let second = kept.rfind(&origin).unwrap();
    assert!(second > 0, "two notes are kept");
    [&kept[..second - 1], &kept[second..]].map(|note| {
        let parsed = SignedNote::parse(note.as_bytes()).unwrap();
        let counted = trust.count(&parsed, &[trust.system_voters()], TimeRule::Any).unwrap();
        assert!(counted.keys >= 1);
        parsed.checkpoint().unwrap()
    })
}

/// One vault's log and state.
pub struct Log {
    pub vault: Vault,
    /// The rows after each block.
    past: Vec<Rows>,
    /// The signing node: its key's seed, and the number in its name.
    pub signed_by: u8,
    /// If set, transactions contain this outcome instead of the true one.
    pub outcome_reported: Option<Outcome>,
    /// Additional cosigners, each with the age of its signature in seconds.
    pub cosigned_by: Vec<(u8, u64)>,
}

impl Log {
    pub fn new(vault: VaultRef) -> Log {
        let vault =
            Vault::bootstrapped(vault, SHARD.0, (process_start_time() - 100) * 1_000_000_000);
        let past = vec![vault.rows.clone()];
        Log { vault, past, signed_by: 1, outcome_reported: None, cosigned_by: Vec::new() }
    }

    /// Adds a block that sets these keys.
    pub fn commit(&mut self, changes: &[(StateKey, Vec<u8>)]) {
        self.commit_until(changes, 0);
    }

    /// Adds a block that sets these keys until they expire, in Unix seconds; 0 is never. Each is a transaction, whose
    /// ID contains block and index.
    pub fn commit_until(&mut self, changes: &[(StateKey, Vec<u8>)], expires_at: u64) {
        let timestamp_ns = self.vault.headers[0].timestamp_ns;
        let begin = self.vault.bodies.iter().map(Vec::len).sum::<usize>() as u64;
        let mut body: Vec<Vec<u8>> = Vec::new();
        for ((key, value), sequence) in changes.iter().zip(begin + 1..) {
            body.push(
                self.set_transaction(key, value, body.len(), sequence, expires_at, timestamp_ns)
                    .encode(),
            );
        }
        for (number, (key, value)) in changes.iter().enumerate() {
            self.vault.put(key, value.clone(), expires_at, number);
        }
        self.vault.seal(body, timestamp_ns);
        self.past.push(self.vault.rows.clone());
    }

    /// The transaction that sets a key, with its outcome. Its ID starts with its block and its index there.
    fn set_transaction(
        &self,
        key: &StateKey,
        value: &[u8],
        index: usize,
        sequence: u64,
        expires_at: u64,
        timestamp_ns: u64,
    ) -> Transaction {
        let now_s = timestamp_ns / 1_000_000_000;
        let before = self.vault.rows.0.get(key.as_bytes());
        let is_there = before.is_some_and(|(record, _)| !record.is_expired(now_s));
        let outcome = if is_there { Outcome::Updated } else { Outcome::Created };
        let operation = match StateKey::as_relationship(key.as_bytes()) {
            Some((resource, relation, subject)) => Operation::CreateRelationship {
                resource: resource.to_owned(),
                relation: relation.to_owned(),
                subject: subject.to_owned(),
            },
            None => Operation::SetEntity {
                key: StateKey::as_entity(key.as_bytes()).unwrap().to_owned(),
                value: value.to_vec(),
                expires_at,
                condition: None,
            },
        };
        let mut tx_id = [7; 16];
        (tx_id[0], tx_id[1]) = (self.vault.headers.len() as u8, index as u8);
        let outcome = self.outcome_reported.unwrap_or(outcome);
        Transaction {
            tx_id: TxId(tx_id),
            client: "writer".to_owned(),
            dedup: Dedup::Sequence(sequence),
            assigned_sequence: sequence,
            actor: String::new(),
            timestamp_ns,
            operations: vec![AppliedOperation::State { operation, outcome }],
        }
    }

    /// A transaction of a block.
    pub fn transaction(&self, height: u64, index: usize) -> Transaction {
        Transaction::decode(&self.vault.bodies[height as usize][index]).unwrap()
    }

    /// The blocks in wire format.
    pub fn wire_blocks(&self) -> Vec<v1::Block> {
        let blocks = self.vault.headers.iter().zip(&self.vault.bodies);
        blocks.map(|(header, body)| wire_block(header, "", body.clone()).unwrap()).collect()
    }

    /// The newest block, as returned by a node.
    pub fn tip(&self) -> v1::GetTipResponse {
        let last = self.vault.headers.last().unwrap();
        v1::GetTipResponse {
            height: last.height,
            block_hash: Some(last.block_hash().into()),
            state_root: Some(last.state_root.into()),
        }
    }

    /// All entities, in key order.
    pub fn entities(&self) -> v1::ListEntitiesResponse {
        let entities = self.vault.rows.0.iter().filter(|(key, _)| key[0] == 1);
        let entity = |(key, (record, value)): (&Vec<u8>, &(Record, Vec<u8>))| v1::Entity {
            key: String::from_utf8(key[1..].to_vec()).unwrap(),
            value: value.clone(),
            expires_at: (record.expires_at != 0).then_some(record.expires_at),
            version: record.modified_height,
        };
        v1::ListEntitiesResponse {
            entities: entities.map(entity).collect(),
            block_height: self.vault.size() - 1,
            next_page_token: String::new(),
        }
    }

    /// A block's header and the path from it to the log's current root.
    pub fn block(&self, height: u64) -> (BlockHeader, Vec<Digest>) {
        let BlockProof { header, header_path, .. } =
            self.vault.prove_block(Vec::new(), height, None);
        (header, header_path)
    }

    /// The signed checkpoint of the whole log.
    pub fn note(&self) -> Vec<u8> {
        let checkpoint = self.vault.checkpoint();
        let cosign = |number: u8, age: u64| {
            node_key_of(number).cosign(&checkpoint, &format!("n{number}"), now() - age)
        };
        let mut lines = vec![node_key_of(self.signed_by).sign_log(&checkpoint)];
        lines.push(cosign(self.signed_by, 0));
        lines.extend(self.cosigned_by.iter().map(|&(number, age)| cosign(number, age)));
        SignedNote::new(&checkpoint, lines).encode()
    }

    /// The consistency path from one size of the log to another.
    pub fn path(&self, from_size: u64, to_size: u64) -> Vec<Digest> {
        consistency_path(from_size, to_size, &self.vault.nodes).unwrap()
    }

    /// A block under the current signed checkpoint; the newest block if no height is given.
    pub fn block_proof(&self, height: Option<u64>, known_size: Option<u64>) -> BlockProof {
        let size = self.vault.size();
        let known_size = known_size.filter(|known| *known <= size);
        self.vault.prove_block(self.note(), height.unwrap_or(size - 1), known_size)
    }

    /// The verified read response of an honest replica.
    pub fn read(&mut self, keys: &[StateKey], known_size: Option<u64>) -> VerifiedRead {
        self.read_at(keys, None, known_size)
    }

    /// Builds a verified read response at a given height.
    pub fn read_at(
        &self,
        keys: &[StateKey],
        height: Option<u64>,
        known_size: Option<u64>,
    ) -> VerifiedRead {
        let (mut tree, rows) = self.state(height);
        let items = keys.iter().map(|key| ReadItem {
            proof: tree.prove(key.as_bytes(), rows).unwrap(),
            value: rows.0.get(key.as_bytes()).map(|(_, value)| value.clone()),
        });
        let items = items.collect();
        VerifiedRead { block: self.block_proof(height, known_size), items }
    }

    /// A page of a list at a height, after the last leaf of the previous page.
    pub fn page(
        &self,
        prefix: &[u8],
        kept: Option<&[u8]>,
        height: Option<u64>,
        items: usize,
    ) -> ListPage {
        let (mut tree, rows) = self.state(height);
        let limits = ListLimits { items, leaf_bytes: 1 << 20 };
        let proof = tree.prove_list(prefix, kept, limits, rows).unwrap().unwrap();
        let leaves: Vec<&[u8]> = match &proof {
            ListProof::Empty(_) => Vec::new(),
            ListProof::Whole(whole) => whole.leaves.iter().map(|leaf| &leaf.key[..]).collect(),
            ListProof::Page(page) => page.leaves.iter().map(|leaf| &leaf.key[..]).collect(),
        };
        let new = leaves.into_iter().skip(usize::from(kept.is_some()));
        let values = new.map(|key| rows.0[key].1.clone()).collect();
        ListPage { proof, values }
    }

    /// The receipt of a transaction.
    pub fn receipt(&self, height: u64, index: usize, known_size: Option<u64>) -> Receipt {
        self.vault.prove_transaction(self.block_proof(Some(height), known_size), index)
    }

    /// Tree and rows after a block.
    fn state(&self, height: Option<u64>) -> (StateTree, &Rows) {
        let rows = match height {
            Some(height) => &self.past[height as usize],
            None => &self.vault.rows,
        };
        let mut tree = StateTree::empty();
        for (key, (record, _)) in &rows.0 {
            let key = StateKey::from_bytes(key).unwrap();
            tree.apply(&[(&key, Some(record.hash()))], rows).unwrap();
        }
        (tree, rows)
    }
}

/// A mock cluster: `_system` and one vault, [`VAULT`], served by a single node.
pub struct Cluster {
    pub system: Mutex<Log>,
    pub vault: Mutex<Log>,
}

impl Cluster {
    pub fn new() -> Arc<Cluster> {
        Cluster::of(&[1])
    }

    /// A cluster with these nodes, which vote in `_system` and in the vault's shard.
    pub fn of(nodes: &[u8]) -> Arc<Cluster> {
        Cluster::at(&nodes.iter().map(|number| (*number, "127.0.0.1:1")).collect::<Vec<_>>())
    }

    /// Creates a cluster whose nodes have the given addresses.
    pub fn at(places: &[(u8, &str)]) -> Arc<Cluster> {
        let nodes = &places.iter().map(|(number, _)| *number).collect::<Vec<_>>()[..];
        let mut system = Log::new(VaultRef::SYSTEM);
        let replica = |&number: &u8| {
            ShardReplica::bootstrapping(NodeId(number.into()), ReplicaId(7 + u64::from(number)))
        };
        let replicas = nodes.iter().map(replica).collect();
        let shard = ShardEntity { id: SHARD, epoch: 1, replicas };
        let node = |&number: &u8| NodeEntity {
            id: NodeId(number.into()),
            name: format!("n{number}"),
            store_id: StoreId([4 + number; 16]),
            address: places.iter().find(|place| place.0 == number).unwrap().1.to_owned(),
            public_key: node_key_of(number).public_key(),
            state: NodeState::Active,
            zone: String::new(),
        };
        let vault = VaultEntity {
            vault: VAULT,
            shard: SHARD,
            owner_epoch: OwnerEpoch(1),
            log_epoch: 0,
            state: VaultState::Active,
            created_at_ns: 1,
            retention: RetentionMode::KeepAll,
            retention_blocks: 0,
        };
        let entity = |node: NodeEntity| (StateKey::entity(&node_key(node.id)), node.encode());
        let mut entities: Vec<_> = nodes.iter().map(node).map(entity).collect();
        entities.push((StateKey::entity(&shard_key(SHARD)), shard.encode()));
        entities.push((StateKey::entity(&vault_key(VAULT)), vault.encode()));
        system.commit(&entities);
        let mut log = Log::new(VAULT);
        log.commit(&[(StateKey::entity("config"), b"{}".to_vec())]);
        Arc::new(Cluster { system: Mutex::new(system), vault: Mutex::new(log) })
    }

    /// Gives a namespace this name, in a new block of `_system`.
    pub fn name_namespace(&self, id: NamespaceId, name: &str) {
        let (state, created_at_ns, config_version) = (NamespaceState::Active, 1, 1);
        let entity =
            NamespaceEntity { id, name: name.to_owned(), state, created_at_ns, config_version };
        self.system.lock().commit(&[
            (StateKey::entity(&namespace_key(id)), entity.encode()),
            (StateKey::entity(&namespace_name_key(name)), NamespaceNameEntity { id }.encode()),
        ]);
    }

    /// Makes `node` serve honest responses from this cluster.
    pub fn serve(self: &Arc<Cluster>, node: &Node) {
        let cluster = self.clone();
        node.verified.reply(move |_, request| Ok(cluster.reply(request)));
        let cluster = self.clone();
        node.receipts.reply(move |_, request| Ok(cluster.receipt(request)));
        let cluster = self.clone();
        node.growths.reply(move |_, request| Ok(cluster.consistency(request)));
        let cluster = self.clone();
        node.lists.reply(move |_, request| Ok(cluster.list(request)));
        show_bundles(node, 0, vec![bundle().encode()]);
    }

    fn log(
        &self,
        namespace: Option<v1::NamespaceId>,
        vault: Option<v1::VaultId>,
    ) -> parking_lot::MutexGuard<'_, Log> {
        let vault = ids::vault_ref(namespace, vault).unwrap();
        if vault == VaultRef::SYSTEM { self.system.lock() } else { self.vault.lock() }
    }

    pub fn receipt(&self, request: &v1::GetReceiptRequest) -> v1::GetReceiptResponse {
        let log = self.log(request.namespace_id, request.vault_id);
        let index = match request.transaction.as_ref().unwrap() {
            Choice::TxIndex(index) => *index as usize,
            Choice::TxId(tx_id) => usize::from(tx_id.id[1]),
        };
        let receipt = log.receipt(request.block_height, index, request.known_size);
        v1::GetReceiptResponse { package: receipt.encode() }
    }

    pub fn consistency(
        &self,
        request: &v1::GetConsistencyProofRequest,
    ) -> v1::GetConsistencyProofResponse {
        let log = self.log(request.namespace_id, request.vault_id);
        let note = request.to_size.is_none().then(|| log.note());
        let (from_size, size) = (request.from_size, log.vault.size());
        let to_size = request.to_size.unwrap_or(size);
        // A server that was rolled back below `from_size` has no consistency proof to send.
        let path = if from_size <= to_size { log.path(from_size, to_size) } else { Vec::new() };
        let path = path.into_iter().map(v1::Hash::from).collect();
        v1::GetConsistencyProofResponse { from_size, to_size, path, note }
    }

    /// A page of a list; the token is the height and the last key.
    pub fn list(&self, request: &v1::VerifiedListRequest) -> v1::VerifiedListResponse {
        let log = self.log(request.namespace_id, request.vault_id);
        let prefix = lists::list_of(request.list.clone()).unwrap().prefix();
        let items = if request.limit == 0 { 100 } else { request.limit as usize };
        let token = (!request.page_token.is_empty()).then(|| {
            let (requested, token) = request.page_token.split_once('/').unwrap();
            assert_eq!(requested, format!("{:?}", request.at_height), "tokens are of one height");
            let (height, kept) = token.split_once('/').unwrap();
            (height.parse::<u64>().unwrap(), kept.as_bytes().to_vec())
        });
        let newest = log.vault.size() - 1;
        let height = token.as_ref().map(|(height, _)| *height).or(request.at_height);
        let height = height.unwrap_or(newest);
        let kept = token.as_ref().map(|(_, kept)| &kept[..]);
        let page = log.page(&prefix, kept, Some(height), items);
        let next_page_token = match &page.proof {
            ListProof::Page(proof)
                if !proof
                    .verify(&log.vault.headers[height as usize].state_root, &prefix)
                    .unwrap()
                    .is_last =>
            {
                let kept = std::str::from_utf8(&proof.leaves.last().unwrap().key).unwrap();
                format!("{:?}/{height}/{kept}", request.at_height)
            }
            _ => String::new(),
        };
        let package = match token {
            Some(_) => page.encode(),
            None => {
                let block = log.block_proof(Some(height), request.known_size);
                VerifiedList { block, page }.encode()
            }
        };
        v1::VerifiedListResponse { package, height, next_page_token }
    }

    /// Makes `node` return its blocks and its state as well.
    pub fn serve_blocks(self: &Arc<Cluster>, node: &Node) {
        self.serve(node);
        let cluster = self.clone();
        node.tips.reply(move |_, _| Ok(cluster.vault.lock().tip()));
        let cluster = self.clone();
        node.block_ranges.reply(move |_, request| Ok(cluster.range(request)));
        let cluster = self.clone();
        node.entities.reply(move |_, _| Ok(cluster.vault.lock().entities()));
        node.relationships.reply(|_, _| Ok(v1::ListRelationshipsResponse::default()));
    }

    /// At most two of the requested blocks, so that a range always takes several responses.
    pub fn range(&self, request: &v1::GetBlockRangeRequest) -> v1::GetBlockRangeResponse {
        let blocks = self.log(request.namespace_id, request.vault_id).wire_blocks();
        let current_tip = blocks.len() as u64 - 1;
        let last = request.end_height.min(request.start_height + 1);
        let wanted = |block: &v1::Block| {
            let height = block.header.as_ref().unwrap().height;
            (request.start_height..=last).contains(&height)
        };
        let blocks = blocks.into_iter().filter(wanted).collect();
        v1::GetBlockRangeResponse { blocks, current_tip }
    }

    pub fn reply(&self, request: &v1::VerifiedGetRequest) -> v1::VerifiedGetResponse {
        let keys = reads::verified_keys(&request.keys).unwrap();
        let log = self.log(request.namespace_id, request.vault_id);
        let read = log.read_at(&keys, request.at_height, request.known_size);
        let height = read.block.header.height;
        v1::VerifiedGetResponse { package: read.encode(), height }
    }
}
