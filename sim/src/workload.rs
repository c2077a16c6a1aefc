//! Simulated clients: each sends one request at a time, retries when needed, and records the responses for the checker.
//!
//! A retry reuses the session of the first attempt. Without a session, a request that may have been logged is not
//! retried.

mod operations;
mod tracked_request;

use std::collections::BTreeMap;

use ledger_meta::commands::{
    CreateNamespace, DeleteVault, FIRST_OWNER_EPOCH, SystemCommand, SystemResult,
};
use ledger_meta::controllers::system_entry;
use ledger_proof::system_entity::{VaultEntity, VaultState};
use ledger_proof::{Checkpoint, NodeKey, Origin, SignedNote};
use ledger_shard_core::apply::CommandResult;
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::command::purge_vault::PurgeVault;
use ledger_shard_core::command::record_checkpoint::RecordCheckpoint;
use ledger_shard_core::command::{WriteCommand, WriteResult};
use ledger_shard_core::effects::{Input, ReadResponse, Rejection, Token};
use ledger_shard_core::entry::Command;
use ledger_shard_core::query::{self, QueryError};
use ledger_shard_core::rows::{VaultRow, VaultStatus};
use ledger_types::{Dedup, Digest, Operation, OwnerEpoch, ShardId, TxId, VaultRef};

pub(crate) use self::tracked_request::{DeletionStep, State, TrackedRequest};
use crate::actions::{Request, RequestKind};
use crate::chance::{Chance, Purpose};
use crate::clock::Micros;
use crate::disk::CORRUPTION;
use crate::sabotage::Sabotage;
use crate::setup::{DOMAIN, NAMESPACE};
use crate::swarm::Swarm;
use crate::world::{Event, Phase, World};

/// Timeout of one attempt.
const ATTEMPT_TIMEOUT_US: Micros = 2_000_000;
/// How long a client retries, unless its session forces it to continue.
const RETRY_TIMEOUT_US: Micros = 15_000_000;
/// Deadline of a request on a node, in milliseconds.
const DEADLINE_MS: u64 = 5_000;
/// The first epoch of every vault.
pub(crate) const EPOCH: OwnerEpoch = FIRST_OWNER_EPOCH;

/// A log size that is never reached.
const UNREACHABLE_LOG_SIZE: u64 = 1 << 40;

/// True if the checkpoint of this request must be rejected because its size is too large.
pub(crate) fn requests_beyond(id: usize) -> bool {
    id.is_multiple_of(16)
}

/// A client timer.
#[derive(Clone, Copy)]
pub(crate) struct DueAttempt {
    request: usize,
    attempt: u32,
    is_timeout: bool,
}

/// How a client makes retries safe.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contract {
    Plain,
    Keyed,
    Counted,
}

struct Client {
    contract: Contract,
    busy: Option<usize>,
    /// Last committed sequence number in each vault.
    sequences: BTreeMap<VaultRef, u64>,
}

/// The recipient of a token's response.
#[derive(Clone, Copy)]
pub(crate) enum Waiter {
    Request {
        request: usize,
        attempt: u32,
    },
    /// A request of the control plane.
    Control(u64),
    /// No recipient: a lease renewal, or a command whose sender polls the metadata instead.
    Nobody,
}

pub(crate) struct Clients {
    chance: Chance,
    clients: Vec<Client>,
    pub(crate) requests: Vec<TrackedRequest>,
    pub(crate) vaults: Vec<VaultRef>,
    /// The vaults for which leaders report a high write rate.
    pub(crate) hot_vaults: Vec<VaultRef>,
    tokens: BTreeMap<Token, (usize, Waiter)>,
    tokens_made: u64,
    attempts_made: u64,
}

impl Clients {
    pub(crate) fn new(seed: u64, swarm: &Swarm) -> Clients {
        let contract = |number: usize| match number % 4 {
            1 => Contract::Counted,
            3 => Contract::Plain,
            _ => Contract::Keyed,
        };
        let clients = (0..swarm.clients).map(|number| Client {
            contract: contract(number),
            busy: None,
            sequences: BTreeMap::new(),
        });
        let vaults = 1..=swarm.data_shards as u64 * swarm.vaults_per_shard;
        Clients {
            chance: Chance::new(seed, Purpose::Clients),
            clients: clients.collect(),
            requests: Vec::new(),
            vaults: vaults.map(|vault| VaultRef::new(NAMESPACE.0, vault)).collect(),
            hot_vaults: Vec::new(),
            tokens: BTreeMap::new(),
            tokens_made: 0,
            attempts_made: 0,
        }
    }

    /// Allocates a token that routes a response from the node in slot `place` to `waiter`.
    pub(crate) fn token(&mut self, place: usize, waiter: Waiter) -> Token {
        self.tokens_made += 1;
        let token = Token(self.tokens_made);
        self.tokens.insert(token, (place, waiter));
        token
    }

    /// Removes the tokens of a crashed process; none of them will get a response.
    pub(crate) fn forget_node(&mut self, place: usize) {
        self.tokens.retain(|_, (at, _)| *at != place);
    }

    /// True if no client waits for anything.
    pub(crate) fn are_idle(&self) -> bool {
        self.clients.iter().all(|client| client.busy.is_none())
    }

    /// Adds a client with idempotency keys; returns its number.
    pub(crate) fn add_keyed(&mut self) -> usize {
        let (contract, busy, sequences) = (Contract::Keyed, None, BTreeMap::new());
        self.clients.push(Client { contract, busy, sequences });
        self.clients.len() - 1
    }

    /// Describes the pending requests, for a report.
    pub(crate) fn describe_busy(&self) -> String {
        let busy = self.clients.iter().filter_map(|client| client.busy);
        let text = busy.map(|id| {
            let requested = &self.requests[id];
            format!("{id} on shard {} (attempt {})", requested.shard, requested.attempt)
        });
        text.collect::<Vec<_>>().join(", ")
    }

    fn idle(&self) -> Vec<usize> {
        let clients = self.clients.iter().enumerate();
        clients.filter(|(_, client)| client.busy.is_none()).map(|(number, _)| number).collect()
    }

    /// Removes a token of the control plane, and returns its request; `None` for any other token.
    fn take_control(&mut self, token: Token) -> Option<u64> {
        let &(_, Waiter::Control(call)) = self.tokens.get(&token)? else { return None };
        self.tokens.remove(&token);
        Some(call)
    }

    fn take(&mut self, token: Token) -> Option<Waiter> {
        self.tokens.remove(&token).map(|(_, waiter)| waiter)
    }
}

impl World {
    /// An idle client starts a request. False if there is none.
    pub(crate) fn begin_request(&mut self, request: Request) -> bool {
        let idle = self.clients.idle();
        let Some(nth) = (request.client as usize).checked_rem(idle.len()) else {
            self.counts.skipped += 1;
            return false;
        };
        self.begin_as(idle[nth], request);
        true
    }

    /// Starts a request as this client.
    pub(crate) fn begin_as(&mut self, number: usize, mut request: Request) {
        let vault = match request.kind {
            RequestKind::Namespace => VaultRef::SYSTEM,
            _ => self.clients.vaults[request.vault as usize % self.clients.vaults.len()],
        };
        let id = self.clients.requests.len();
        let key = format!("key{}", request.key);
        let operations = self.operations(&mut request, vault, &key, id);
        let client = &self.clients.clients[number];
        let contract = client.contract;
        let last = client.sequences.get(&vault).copied().unwrap_or(0);
        let is_late = self.checker.is_ended(vault);
        let ending = (request.kind == RequestKind::End).then(|| self.ending(vault));
        let dedup = match contract {
            // Recording a signed checkpoint and deleting a vault are idempotent.
            _ if request.kind == RequestKind::Checkpoint || ending.is_some() => Dedup::None,
            Contract::Plain => Dedup::None,
            Contract::Counted => Dedup::Sequence(last + 1),
            Contract::Keyed => Dedup::IdempotencyKey((id as u128 + 1).to_be_bytes()),
        };
        self.clients.clients[number].busy = Some(id);
        self.clients.requests.push(TrackedRequest {
            client: number,
            shard: ShardId::SYSTEM,
            owner_epoch: EPOCH,
            vault,
            dedup,
            operations,
            kind: request.kind,
            ending,
            is_late,
            key,
            floor: self.checker.known_height(vault),
            placed: None,
            state: State::Open,
            begun: self.now,
            attempt: 0,
            node: request.node as usize % self.nodes.len(),
            repeats: request.repeats,
            may_be_logged: false,
        });
        self.counts.requests += 1;
        self.attempt(id);
    }

    /// Sends the request to its current node.
    fn attempt(&mut self, id: usize) {
        let TrackedRequest { vault, ending, .. } = self.clients.requests[id];
        let is_for_system = ending == Some(DeletionStep::Delete);
        let (shard, owner_epoch) =
            self.vault_moves.cached_owner(if is_for_system { VaultRef::SYSTEM } else { vault });
        let requested = &mut self.clients.requests[id];
        requested.attempt += 1;
        (requested.shard, requested.owner_epoch) = (shard, owner_epoch);
        let (attempt, place) = (requested.attempt, requested.node);
        self.after(
            ATTEMPT_TIMEOUT_US,
            Event::Client(DueAttempt { request: id, attempt, is_timeout: true }),
        );
        if self.nodes[place].process.is_none() {
            return self.again(id, None);
        }
        let is_read = self.clients.requests[id].kind == RequestKind::Read;
        if is_read && self.options.sabotage == Some(Sabotage::StaleRead) {
            return self.read_here(place, id);
        }
        let command = if is_read { Some(Vec::new()) } else { self.encode(place, id) };
        let Some(command) = command else { return self.again(id, None) };
        let token = self.clients.token(place, Waiter::Request { request: id, attempt });
        if is_read {
            return self.begin_read(place, shard, token);
        }
        let deadline_ms = self.deadline_ms(place);
        self.give(place, Input::Propose { shard, token, command, deadline_ms });
    }

    /// The deadline of a request that reaches a node now.
    pub(crate) fn deadline_ms(&self, place: usize) -> u64 {
        self.nodes[place].clock.now(self.now).monotonic_ms + DEADLINE_MS
    }

    /// The command of a request. `None` for a checkpoint of a vault that the node cannot read, and so not sign.
    fn encode(&mut self, place: usize, id: usize) -> Option<Vec<u8>> {
        let requested = &self.clients.requests[id];
        self.clients.attempts_made += u64::from(requested.kind != RequestKind::Checkpoint);
        let (kind, body) = match (requested.kind, requested.ending) {
            (RequestKind::Checkpoint, _) => {
                (CommandKind::RecordCheckpoint, self.encode_checkpoint(place, id)?)
            }
            (_, Some(DeletionStep::Delete)) => {
                let delete = DeleteVault { vault: requested.vault };
                return Some(system_entry(&SystemCommand::DeleteVault(delete)));
            }
            (_, Some(DeletionStep::Purge)) => (CommandKind::PurgeVault, PurgeVault.encode()),
            (RequestKind::Namespace, _) => {
                let command = CreateNamespace { name: format!("namespace{id}"), shard: None };
                return Some(system_entry(&SystemCommand::CreateNamespace(command)));
            }
            _ => {
                let write = WriteCommand {
                    tx_id: TxId(u128::from(self.clients.attempts_made).to_be_bytes()),
                    client: format!("client{}", requested.client),
                    dedup: requested.dedup,
                    actor: format!("request{id}"),
                    operations: requested.operations.clone(),
                };
                (CommandKind::Write, write.encode())
            }
        };
        let (vault, owner_epoch) = (requested.vault, requested.owner_epoch);
        Some(Command { kind: kind as u8, vault, owner_epoch, body: &body }.encode())
    }

    /// A signed checkpoint of a vault's log as the node's rows show it, or of a size that no replica has.
    fn encode_checkpoint(&self, place: usize, id: usize) -> Option<Vec<u8>> {
        let vault = self.clients.requests[id].vault;
        let disk = &self.nodes[place].disk;
        let row = query::stored_row(disk, vault);
        let is_purged = row.as_ref().is_ok_and(|row| row.status == VaultStatus::Purged);
        let (tip, log_epoch) = row.map_or((0, 0), |row| (row.log_size, row.log_epoch));
        let size =
            if requests_beyond(id) { UNREACHABLE_LOG_SIZE } else { 1 + id as u64 % tip.max(1) };
        // A purged vault has no log to sign; any checkpoint of it must be rejected.
        let root = match requests_beyond(id) || is_purged {
            true => Digest::ZERO,
            false => query::log_root(disk, vault, size).ok()?,
        };
        let origin = Origin { domain: DOMAIN.to_owned(), vault, log_epoch };
        let checkpoint = Checkpoint { origin, size, root };
        let line = NodeKey::from_seed(&[place as u8 + 1; 32]).cosign(&checkpoint, "node", 1);
        let note = SignedNote::new(&checkpoint, vec![line]).encode();
        Some(RecordCheckpoint { note }.encode())
    }

    /// A client timer fired: an attempt timed out, or the next one is due.
    pub(crate) fn client_due(&mut self, due: DueAttempt) {
        let requested = &mut self.clients.requests[due.request];
        if requested.state != State::Open || requested.attempt != due.attempt {
            return;
        }
        if !due.is_timeout {
            return self.attempt(due.request);
        }
        requested.may_be_logged = true;
        self.counts.timeouts += 1;
        self.again(due.request, None);
    }

    /// Retries on another node, or gives up.
    fn again(&mut self, id: usize, hint: Option<usize>) {
        let nodes = self.nodes.len();
        let is_over = self.now >= self.clients.requests[id].begun + RETRY_TIMEOUT_US;
        let requested = &self.clients.requests[id];
        let contract = self.clients.clients[requested.client].contract;
        // A client with sequence numbers cannot reuse one, so it has to learn the outcome.
        let is_read = requested.kind == RequestKind::Read;
        let must_know = contract == Contract::Counted && !is_read && requested.may_be_logged;
        let may_repeat = is_read || !requested.may_be_logged || contract != Contract::Plain;
        let is_recovering = matches!(self.phase, Phase::Recovering(_)) && may_repeat;
        if (is_over && !must_know && !is_recovering) || !may_repeat {
            return self.end_request(id, State::Unknown);
        }
        let chance = &mut self.clients.chance;
        let node = hint.unwrap_or_else(|| chance.place(nodes));
        let wait_us = 5_000 + chance.below(100_000);
        let requested = &mut self.clients.requests[id];
        requested.node = node;
        // Responses to earlier attempts are ignored from here on.
        requested.attempt += 1;
        let attempt = requested.attempt;
        self.after(wait_us, Event::Client(DueAttempt { request: id, attempt, is_timeout: false }));
    }

    fn end_request(&mut self, id: usize, state: State) {
        let requested = &mut self.clients.requests[id];
        requested.state = state;
        self.print.number(id as u64 * 4 + state as u64);
        let client = &mut self.clients.clients[requested.client];
        client.busy = None;
        if let (Dedup::Sequence(sequence), State::Acknowledged) = (requested.dedup, state)
            && requested.kind != RequestKind::Read
        {
            client.sequences.insert(requested.vault, sequence);
        }
        match state {
            State::Acknowledged => self.counts.acknowledged += 1,
            State::Rejected => self.counts.conditions_failed += 1,
            State::Unknown | State::Open => self.counts.unknown += 1,
        }
    }

    /// The request behind a token, if its client still waits for this attempt.
    fn waiting(&mut self, token: Token) -> Option<usize> {
        match self.clients.take(token) {
            Some(Waiter::Request { request, attempt }) => {
                let requested = &self.clients.requests[request];
                (requested.state == State::Open && requested.attempt == attempt).then_some(request)
            }
            Some(Waiter::Nobody | Waiter::Control(_)) => None,
            None => {
                self.fail("correct responses", format!("{token:?} got two responses"));
                None
            }
        }
    }

    /// Handles a request that the core rejected.
    pub(crate) fn rejected(&mut self, token: Token, rejection: Rejection) {
        if let Some(call) = self.clients.take_control(token) {
            return self.core_responded(call, Err(rejection));
        }
        let Some(id) = self.waiting(token) else { return };
        let mut hint = None;
        match rejection {
            Rejection::OutcomeUnknown => self.clients.requests[id].may_be_logged = true,
            Rejection::NotLeader(Some(node)) => hint = self.places.get(&node).copied(),
            _ => {}
        }
        self.counts.rejections += 1;
        self.again(id, hint);
    }

    /// A command was applied, but its result is unknown.
    pub(crate) fn unanswered(&mut self, token: Token) {
        self.rejected(token, Rejection::OutcomeUnknown);
    }

    /// A command was applied with this result.
    pub(crate) fn applied(&mut self, place: usize, token: Token, result: CommandResult) {
        if let Some(call) = self.clients.take_control(token) {
            return self.core_responded(call, Ok(Some(result)));
        }
        let Some(id) = self.waiting(token) else { return };
        let is_unavailable = matches!(
            result,
            CommandResult::WrongShard { .. }
                | CommandResult::UnknownVault
                | CommandResult::VaultRestoring
        );
        if is_unavailable && self.may_be_unavailable() {
            return self.await_vault(id);
        }
        self.counts.checked += 1;
        let requested = &self.clients.requests[id];
        let outcome = self.checker.replied(requested, id, &result);
        self.require(outcome);
        self.report(|| format!("request {id} got a response from node {place}: {result:?}"));
        if let CommandResult::Write(WriteResult::Committed(_)) = &result {
            let operations = self.clients.requests[id].operations.iter();
            let is_expiry = |one: &&Operation| matches!(one, Operation::ExpireEntity { .. });
            self.counts.expired += operations.filter(is_expiry).count() as u64;
        }
        let state = match result {
            CommandResult::System(SystemResult::Rejected(_)) => State::Rejected,
            // The checker has verified that a duplicate was the same request.
            CommandResult::Write(
                WriteResult::Committed(_) | WriteResult::SequenceDuplicate { .. },
            )
            | CommandResult::System(_)
            | CommandResult::CheckpointRecorded
            | CommandResult::VaultPurged => State::Acknowledged,
            _ => State::Rejected,
        };
        let requested = &mut self.clients.requests[id];
        if state == State::Acknowledged && requested.repeats && requested.dedup != Dedup::None {
            (requested.repeats, requested.may_be_logged) = (false, true);
            self.counts.repeats += 1;
            return self.again(id, Some(place));
        }
        self.end_request(id, state);
    }

    /// True if a vault may be missing from the shard that a client expects, or be closed.
    fn may_be_unavailable(&self) -> bool {
        self.swarm.moves_vaults || self.counts.quorums_lost > 0
    }

    /// Retries a request to an unavailable vault, unless the vault was deleted and then lost in a quorum recovery.
    fn await_vault(&mut self, id: usize) {
        let vault = self.clients.requests[id].vault;
        let is_deleted = self.metadata.vaults[&vault].state == VaultState::Deleted;
        match is_deleted && self.checker.tip(vault).is_none() {
            true => self.end_request(id, State::Unknown),
            false => self.again(id, None),
        }
    }

    /// Forgets the outcome of every request to a vault that is not among its blocks up to `height`, because a quorum
    /// recovery may lose or change it.
    pub(crate) fn abandon_requests(&mut self, vault: VaultRef, height: Option<u64>) {
        for id in 0..self.clients.requests.len() {
            let requested = &mut self.clients.requests[id];
            if requested.vault != vault {
                continue;
            }
            requested.placed = requested.placed.filter(|(at, _)| Some(*at) <= height);
            match requested.state {
                State::Open => self.end_request(id, State::Unknown),
                _ if requested.placed.is_none() => requested.state = State::Unknown,
                _ => {}
            }
        }
    }

    /// Makes clients continue from the sequence numbers that have survived a quorum recovery in slot `place`.
    pub(crate) fn reload_sequences(&mut self, place: usize, vault: VaultRef) {
        for (number, client) in self.clients.clients.iter_mut().enumerate() {
            let last =
                query::client_sequence(&self.nodes[place].disk, vault, &format!("client{number}"));
            client.sequences.insert(vault, last.unwrap_or(0));
        }
    }

    /// Makes the vaults of the shard with the most of them hot, in seeds with a skewed load.
    pub(crate) fn choose_hot_vaults(&mut self) {
        let vaults = &self.metadata.vaults;
        let beside = |of: &VaultEntity| -> Vec<VaultRef> {
            vaults.values().filter(|one| one.shard == of.shard).map(|one| one.vault).collect()
        };
        let most = vaults.values().map(beside).max_by_key(Vec::len);
        self.clients.hot_vaults = most.filter(|_| self.swarm.has_hot_vaults).unwrap_or_default();
    }

    /// Handles the core's response to a read.
    pub(crate) fn read_completed(&mut self, place: usize, reply: ReadResponse) {
        match reply.result {
            Ok(_) if !self.confirm_read(place, reply.token) => {
                self.rejected(reply.token, Rejection::NotLeader(None));
            }
            Ok(_) => {
                if let Some(call) = self.clients.take_control(reply.token) {
                    self.core_responded(call, Ok(None));
                } else if let Some(id) = self.waiting(reply.token) {
                    self.read_here(place, id);
                }
            }
            Err(rejection) => self.rejected(reply.token, rejection),
        }
    }

    /// Reads from a node's rows and passes the result to the client.
    fn read_here(&mut self, place: usize, id: usize) {
        let requested = &self.clients.requests[id];
        if self.is_installing(place, requested.shard) {
            return self.again(id, None);
        }
        let disk = &self.nodes[place].disk;
        let is_owned = |row: VaultRow| {
            !row.is_released
                && row.status != VaultStatus::Recovering
                && (row.owner, row.owner_epoch) == (requested.shard, requested.owner_epoch)
        };
        let row = query::stored_row(disk, requested.vault);
        let is_elsewhere =
            row.map_or_else(|error| !matches!(error, QueryError::Fault(_)), |row| !is_owned(row));
        if is_elsewhere && self.may_be_unavailable() {
            return self.await_vault(id);
        }
        match query::entity(disk, requested.vault, &requested.key, None, 0) {
            Ok((height, entity)) => {
                let found = entity.map(|entity| (entity.version, entity.value));
                let outcome = self.checker.read(requested, height, found.as_ref());
                self.counts.checked += 1;
                self.counts.reads += 1;
                self.require(outcome);
                self.report(|| {
                    format!("request {id} reads {found:?} at {height} from node {place}")
                });
                self.end_request(id, State::Acknowledged);
            }
            Err(QueryError::UnknownVault) if self.checker.may_be_purged(requested.vault) => {
                self.counts.reads_of_purged += 1;
                self.end_request(id, State::Rejected);
            }
            Err(QueryError::UnknownVault) if self.options.sabotage == Some(Sabotage::StaleRead) => {
                self.again(id, None);
            }
            Err(QueryError::Fault(fault)) if fault == CORRUPTION => {
                self.unreadable(place, self.clients.requests[id].shard);
                self.again(id, None);
            }
            Err(error) => self.fail("read", format!("request {id} on node {place}: {error}")),
        }
    }
}
