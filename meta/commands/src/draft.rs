//! A command's view of `_system`, overlaid with its pending changes.
//!
//! A draft gives typed access to entities and buffers the command's writes until they become operations. Policy
//! decisions belong to the commands.

use std::collections::BTreeMap;

use ledger_proof::ReadFault;
use ledger_proof::encoding::DecodeError;
use ledger_proof::system_entity::{
    CLUSTER_KEY, ClusterEntity, NamespaceEntity, NamespaceNameEntity, NamespaceState, NodeEntity,
    SequenceEntity, ShardEntity, SystemEntity, VaultEntity, VaultState, bundle_key, namespace_key,
    namespace_name_key, node_key, sequence_key, shard_key, vault_key, vault_prefix,
};
use ledger_proof::trust::TrustBundle;
use ledger_types::{NamespaceId, NodeId, Operation, ShardId, VaultId, VaultRef};

use crate::entity::{
    FIRST_BUNDLE, SHARD_BY_LOAD_PREFIX, ShardByLoadEntity, ShardVaultsEntity, closing_key,
    shard_by_load_key, shard_vaults_key, vault_sequence,
};
use crate::result::{PlanError, SystemFault, SystemRejection, increment, reject_if};

/// Maximum number of candidate shards for a new vault, which bounds the rows read to place it.
const PLACES_MAX: usize = 64;

const VAULT_PREFIX: &str = "vault/";

/// The entities of `_system` as a command sees them: the chain's tip and the earlier commands of its entry.
pub trait EntityView {
    /// The value of the entity with this key, if it is present.
    fn get(&self, key: &str) -> Result<Option<Vec<u8>>, ReadFault>;

    /// Visits the entities whose keys begin with `prefix`, in key order, until `visit` returns false.
    fn scan(
        &self,
        prefix: &str,
        visit: &mut dyn FnMut(&str, &[u8]) -> bool,
    ) -> Result<(), ReadFault>;

    /// Like `scan`, but only visits keys greater than `after`.
    fn scan_after(
        &self,
        prefix: &str,
        after: &str,
        visit: &mut dyn FnMut(&str, &[u8]) -> bool,
    ) -> Result<(), ReadFault> {
        self.scan(prefix, &mut |key, value| key <= after || visit(key, value))
    }
}

/// The outcome of a bounded search for a vault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VaultSearch {
    /// The search found this matching vault.
    Found(VaultRef),
    /// No vault up to this one matches; the search is incomplete.
    Open(VaultRef),
    /// No vault matches.
    Ended,
}

/// The stored entities, overlaid with the changes made so far.
pub(crate) struct Draft<'a> {
    /// When the command takes effect, Unix nanoseconds.
    pub(crate) time_ns: u64,
    view: &'a dyn EntityView,
    changes: BTreeMap<String, Option<Vec<u8>>>,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(view: &'a dyn EntityView, time_ns: u64) -> Draft<'a> {
        Draft { time_ns, view, changes: BTreeMap::new() }
    }

    /// Converts the pending changes to operations in key order, omitting no-op changes.
    pub(crate) fn into_operations(self) -> Result<Vec<Operation>, SystemFault> {
        let mut operations = Vec::with_capacity(self.changes.len());
        for (key, value) in self.changes {
            if self.view.get(&key)? == value {
                continue;
            }
            operations.push(match value {
                Some(value) => Operation::SetEntity { key, value, expires_at: 0, condition: None },
                None => Operation::DeleteEntity { key },
            });
        }
        Ok(operations)
    }

    /// The entity with this key, if it is present.
    pub(crate) fn get<E: SystemEntity>(&self, key: &str) -> Result<Option<E>, SystemFault> {
        self.get_bytes(key)?.map(|value| decode(key, &value)).transpose()
    }

    /// The raw value with this key.
    pub(crate) fn get_bytes(&self, key: &str) -> Result<Option<Vec<u8>>, SystemFault> {
        match self.changes.get(key) {
            Some(change) => Ok(change.clone()),
            None => Ok(self.view.get(key)?),
        }
    }

    /// The trust bundle with the highest number. Every bootstrapped cluster has one.
    pub(crate) fn newest_bundle(&self) -> Result<TrustBundle, SystemFault> {
        let mut sequence = FIRST_BUNDLE;
        let mut newest: Option<TrustBundle> = None;
        // Bundle sequence numbers are contiguous, but their keys do not sort numerically, so look them up one by one.
        while let Some(value) = self.get_bytes(&bundle_key(sequence))? {
            let key = bundle_key(sequence);
            let read = TrustBundle::decode(&value);
            newest = Some(read.map_err(|source| SystemFault::Entity { key, source })?);
            sequence = increment(sequence, "bundle sequence")?;
        }
        newest.ok_or_else(|| SystemFault::Missing { key: bundle_key(FIRST_BUNDLE) })
    }

    /// The entity with this key, which must exist.
    pub(crate) fn expect<E: SystemEntity>(&self, key: &str) -> Result<E, SystemFault> {
        self.get(key)?.ok_or_else(|| SystemFault::Missing { key: key.to_owned() })
    }

    pub(crate) fn put<E: SystemEntity>(&mut self, key: String, entity: &E) {
        self.changes.insert(key, Some(entity.encode()));
    }

    pub(crate) fn put_bytes(&mut self, key: String, value: Vec<u8>) {
        self.changes.insert(key, Some(value));
    }

    pub(crate) fn delete(&mut self, key: String) {
        self.changes.insert(key, None);
    }

    /// Every entity under `prefix` in key order, including this command's changes.
    pub(crate) fn list<E: SystemEntity>(&self, prefix: &str) -> Result<Vec<E>, SystemFault> {
        let mut values: BTreeMap<String, Vec<u8>> = BTreeMap::new();
        self.view.scan(prefix, &mut |key, value| {
            values.insert(key.to_owned(), value.to_vec());
            true
        })?;
        let from = self.changes.range(prefix.to_owned()..);
        for (key, value) in from.take_while(|(key, _)| key.starts_with(prefix)) {
            match value {
                Some(value) => values.insert(key.clone(), value.clone()),
                None => values.remove(key),
            };
        }
        values.iter().map(|(key, value)| decode(key, value)).collect()
    }

    pub(crate) fn has_cluster(&self) -> Result<bool, SystemFault> {
        Ok(self.get::<ClusterEntity>(CLUSTER_KEY)?.is_some())
    }

    /// Returns a node, or rejects the command if it is unknown.
    pub(crate) fn node(&self, node: NodeId) -> Result<NodeEntity, PlanError> {
        Ok(self.get(&node_key(node))?.ok_or(SystemRejection::UnknownNode { node })?)
    }

    /// Returns a shard, or rejects the command if it is unknown.
    pub(crate) fn shard(&self, shard: ShardId) -> Result<ShardEntity, PlanError> {
        Ok(self.get(&shard_key(shard))?.ok_or(SystemRejection::NoSuchShard { shard })?)
    }

    /// Returns a vault, or rejects the command if it is unknown.
    pub(crate) fn vault(&self, vault: VaultRef) -> Result<VaultEntity, PlanError> {
        Ok(self.get(&vault_key(vault))?.ok_or(SystemRejection::UnknownVault { vault })?)
    }

    /// Returns a namespace, or rejects the command if it is unknown.
    pub(crate) fn namespace(&self, namespace: NamespaceId) -> Result<NamespaceEntity, PlanError> {
        let entity = self.get(&namespace_key(namespace))?;
        Ok(entity.ok_or(SystemRejection::UnknownNamespace { namespace })?)
    }

    /// Returns a namespace, or rejects the command if it is unknown or deleted.
    pub(crate) fn active_namespace(
        &self,
        namespace: NamespaceId,
    ) -> Result<NamespaceEntity, PlanError> {
        let entity = self.namespace(namespace)?;
        let is_deleted = entity.state != NamespaceState::Active;
        reject_if(is_deleted, SystemRejection::NamespaceDeleted { namespace })?;
        Ok(entity)
    }

    /// Adds a namespace. Its ID and name must be unused.
    pub(crate) fn add_namespace(&mut self, id: NamespaceId, name: &str) {
        let entity = NamespaceEntity {
            id,
            name: name.to_owned(),
            state: NamespaceState::Active,
            created_at_ns: self.time_ns,
            config_version: 1,
        };
        self.put(namespace_key(id), &entity);
        self.put(namespace_name_key(name), &NamespaceNameEntity { id });
        self.put(sequence_key(&vault_sequence(id)), &SequenceEntity { next: 1 });
    }

    /// Every node, whatever its state.
    pub(crate) fn nodes(&self) -> Result<Vec<NodeEntity>, SystemFault> {
        self.list("node/")
    }

    /// Allocates the next value of a counter that was created at bootstrap.
    pub(crate) fn draw(&mut self, counter: &str) -> Result<u64, SystemFault> {
        let key = sequence_key(counter);
        let SequenceEntity { next } = self.expect(&key)?;
        let after = increment(next, "next ID")?;
        self.put(key, &SequenceEntity { next: after });
        Ok(next)
    }

    /// Returns the next value of a counter without allocating it.
    pub(crate) fn next_of(&self, counter: &str) -> Result<u64, SystemFault> {
        Ok(self.expect::<SequenceEntity>(&sequence_key(counter))?.next)
    }

    /// Scans up to `count_max` vaults after `after`, in key order, for one that matches. Must be called before the
    /// command changes any vault.
    pub(crate) fn find_vault(
        &self,
        after: Option<VaultRef>,
        count_max: usize,
        fits: impl Fn(&VaultEntity) -> bool,
    ) -> Result<VaultSearch, SystemFault> {
        let is_vault = |key: &String| key.starts_with(VAULT_PREFIX);
        assert!(
            !self.changes.keys().any(is_vault),
            "vaults must be searched before they are changed"
        );
        let (mut count, mut search) = (0_usize, Ok(VaultSearch::Ended));
        let after = after.map_or_else(|| VAULT_PREFIX.to_owned(), vault_key);
        self.view.scan_after(VAULT_PREFIX, &after, &mut |key, value| {
            if count == count_max {
                return false;
            }
            count = count.saturating_add(1);
            search = decode::<VaultEntity>(key, value).map(|entity| match fits(&entity) {
                true => VaultSearch::Found(entity.vault),
                false => VaultSearch::Open(entity.vault),
            });
            matches!(search, Ok(VaultSearch::Open(_)))
        })?;
        match search {
            // No vaults remain.
            Ok(VaultSearch::Open(_)) if count < count_max => Ok(VaultSearch::Ended),
            search => search,
        }
    }

    /// Visits the entities under `prefix` until `visit` returns false. Must come before the command's own changes there.
    pub(crate) fn each<E: SystemEntity>(
        &self,
        prefix: &str,
        mut visit: impl FnMut(E) -> bool,
    ) -> Result<(), SystemFault> {
        assert!(
            !self.changes.keys().any(|key| key.starts_with(prefix)),
            "entities must be scanned before they are changed"
        );
        let mut ended = Ok(true);
        self.view.scan(prefix, &mut |key, value| {
            ended = decode::<E>(key, value).map(&mut visit);
            ended == Ok(true)
        })?;
        ended.map(|_| ())
    }

    /// Picks the data shard for a new vault from the less loaded half, based on the vault's IDs. Always picking the
    /// least loaded one would send the writes of all new vaults to a newly added shard. `None` if there is no data
    /// shard.
    pub(crate) fn shard_for(&self, vault: VaultRef) -> Result<Option<ShardId>, SystemFault> {
        let touches_order = |key: &String| key.starts_with(SHARD_BY_LOAD_PREFIX);
        assert!(!self.changes.keys().any(touches_order), "a command places at most one vault");
        let mut emptiest: Vec<(String, Vec<u8>)> = Vec::new();
        self.view.scan(SHARD_BY_LOAD_PREFIX, &mut |key, value| {
            emptiest.push((key.to_owned(), value.to_vec()));
            emptiest.len() < 2 * PLACES_MAX
        })?;
        let places = (emptiest.len() / 2) as u64;
        let place = vault.namespace.0.wrapping_add(vault.vault.0).checked_rem(places).unwrap_or(0);
        let chosen = usize::try_from(place).ok().and_then(|place| emptiest.get(place));
        let Some((key, value)) = chosen else { return Ok(None) };
        Ok(Some(decode::<ShardByLoadEntity>(key, value)?.shard))
    }

    /// Starts counting the vaults of a new data shard.
    pub(crate) fn add_shard_load(&mut self, shard: ShardId) {
        self.put(shard_vaults_key(shard), &ShardVaultsEntity { vaults: 0 });
        self.put(shard_by_load_key(0, shard), &ShardByLoadEntity { shard });
    }

    /// Stops counting the vaults of a shard that is removed.
    pub(crate) fn remove_shard_load(&mut self, shard: ShardId) -> Result<(), SystemFault> {
        let key = shard_vaults_key(shard);
        let ShardVaultsEntity { vaults } = self.expect(&key)?;
        self.delete(key);
        self.delete(shard_by_load_key(vaults, shard));
        Ok(())
    }

    /// Increments a shard's vault count. Returns false if it is not a data shard.
    pub(crate) fn count_vault(&mut self, shard: ShardId) -> Result<bool, SystemFault> {
        let key = shard_vaults_key(shard);
        let Some(ShardVaultsEntity { vaults }) = self.get(&key)? else { return Ok(false) };
        self.delete(closing_key(shard));
        let more = increment(vaults, "number of vaults")?;
        self.put(key, &ShardVaultsEntity { vaults: more });
        self.delete(shard_by_load_key(vaults, shard));
        self.list_by_load(more, shard)?;
        Ok(true)
    }

    /// Decrements a shard's vault count.
    pub(crate) fn uncount_vault(&mut self, shard: ShardId) -> Result<(), SystemFault> {
        let key = shard_vaults_key(shard);
        let ShardVaultsEntity { vaults } = self.expect(&key)?;
        let fewer = vaults.checked_sub(1).ok_or_else(|| impossible(&key, "number of vaults"))?;
        self.put(key, &ShardVaultsEntity { vaults: fewer });
        self.delete(shard_by_load_key(vaults, shard));
        self.list_by_load(fewer, shard)
    }

    /// Makes a shard eligible for new vaults, unless it is a relocation's transit shard.
    pub(crate) fn list_by_load(&mut self, vaults: u64, shard: ShardId) -> Result<(), SystemFault> {
        if !self.is_transit(shard)? {
            self.put(shard_by_load_key(vaults, shard), &ShardByLoadEntity { shard });
        }
        Ok(())
    }

    /// How many vaults of a namespace are active or being created, without its vault 0; counted up to `count_max`.
    /// Deleted ones are skipped one by one, which is acceptable because a namespace is deleted only once.
    pub(crate) fn live_vaults(
        &self,
        namespace: NamespaceId,
        count_max: u64,
    ) -> Result<u64, SystemFault> {
        let mut count = 0_u64;
        self.each(&vault_prefix(namespace), |VaultEntity { vault, state, .. }| {
            let is_live = matches!(state, VaultState::Creating | VaultState::Active);
            count = count.saturating_add(u64::from(is_live && vault.vault != VaultId(0)));
            count < count_max
        })?;
        Ok(count)
    }
}

/// The error for an entity field that no sequence of commands can produce.
fn impossible(key: &str, field: &'static str) -> SystemFault {
    let source = DecodeError::Invalid { field, rule: "has a value that no command can produce" };
    SystemFault::Entity { key: key.to_owned(), source }
}

fn decode<E: SystemEntity>(key: &str, value: &[u8]) -> Result<E, SystemFault> {
    E::decode(value).map_err(|source| SystemFault::Entity { key: key.to_owned(), source })
}
