//! Executes the actions of controllers: on the local core and disk, or on a peer through the simulated network.
//!
//! A request or its response may be lost, in which case it times out. Every decision is left to the controllers.

use std::collections::BTreeMap;
use std::time::Duration;

use ledger_meta::commands::SystemCommand;
use ledger_meta::controllers::{
    Action, LocalCommand, PeerRequest, PeerResponse, Request, RequestId, Response, peer,
};
use ledger_shard_core::apply::CommandResult;
use ledger_shard_core::boot::first_rows;
use ledger_shard_core::command::CommandKind;
use ledger_shard_core::destruction::is_gone;
use ledger_shard_core::effects::{Input, Rejection, ReplicaBoot, StoppedReplica};
use ledger_shard_core::entry::Command;
use ledger_types::{NodeId, ShardId, StoreId, VaultRef};

use super::{Completion, Job, Origin};
use crate::boot;
use crate::chance::{Chance, Purpose};
use crate::clock::Micros;
use crate::workload::Waiter;
use crate::world::{Event, Phase, World};

/// Timeout of a proposal to the local replica.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest time for a request that needs only the local disk or one round trip.
const LOCAL_US: Micros = 5_000;
/// Probability, per million, that a process crashes right after a controller's proposal.
const CRASH_PPM: u64 = 5_000;

/// The requests that await their responses.
pub(crate) struct Calls {
    /// Randomness of the control plane's environment.
    pub(crate) chance: Chance,
    pending: BTreeMap<u64, Call>,
    made: u64,
}

struct Call {
    origin: Origin,
    id: RequestId,
    expires_at: Micros,
    /// The response if no other arrives in time. It also shows the type of the request.
    on_timeout: Response,
}

/// A request or a response in transit.
pub(crate) enum Message {
    Request { call: u64, from: StoreId, to: NodeId, request: PeerRequest },
    Response { call: u64, response: Response },
}

impl Calls {
    pub(crate) fn new(seed: u64) -> Calls {
        Calls { chance: Chance::new(seed, Purpose::Control), pending: BTreeMap::new(), made: 0 }
    }
}

/// The `_system` command in an encoded log command, if it is one.
pub(crate) fn system_command(command: &[u8]) -> Option<SystemCommand> {
    let command =
        Command::decode(command).ok().filter(|one| one.kind == CommandKind::System as u8)?;
    SystemCommand::decode(command.body).ok()
}

impl World {
    pub(super) fn execute_action(&mut self, origin: Origin, action: Action) {
        match self.tamper_with_action(origin, action) {
            Some(Action::Command(command)) => self.execute_command(origin.place, command),
            Some(Action::Request(id, request)) => self.begin_call(origin, id, request),
            None => {}
        }
    }

    fn execute_command(&mut self, place: usize, command: LocalCommand) {
        let input = match command {
            LocalCommand::Wake(shard) => {
                self.open(place, shard, true);
                Input::Wake { shard }
            }
            LocalCommand::Campaign(shard) => Input::Campaign { shard },
            // Statuses and leader hints are read directly from the core.
            LocalCommand::RefreshStatuses | LocalCommand::SuspectLeader { .. } => return,
            LocalCommand::ChangeMembers { shard, epoch, change } => {
                let is_stale = self.metadata.shard(shard).is_none_or(|one| one.epoch > epoch);
                self.counts.old_copies += u64::from(is_stale);
                Input::ChangeMembers { shard, epoch, change }
            }
            LocalCommand::TransferLeader { shard, to } => Input::TransferLeader { shard, to },
            LocalCommand::NameMembers { shard, members } => Input::NameMembers { shard, members },
            LocalCommand::DestroyReplica { shard, replica_id } => {
                return self.stop_removed(place, StoppedReplica { shard, replica_id });
            }
            LocalCommand::DeleteReleased(released) => return self.delete_released(place, released),
            LocalCommand::RecoverQuorum(recovery) => return self.stop_to_recover(place, recovery),
        };
        self.give(place, input);
    }

    fn begin_call(&mut self, origin: Origin, id: RequestId, request: Request) {
        let place = origin.place;
        let (timeout, on_timeout) = match &request {
            Request::Propose { .. } => {
                (PROPOSE_TIMEOUT, Response::Proposed(Err(Rejection::OutcomeUnknown)))
            }
            Request::ReadIndex { timeout, .. } => {
                (*timeout, Response::ReadIndex(Err(Rejection::Expired)))
            }
            Request::Peer { timeout, .. } => {
                (*timeout, Response::Peer(Err("request timed out".to_owned())))
            }
            Request::ProveBundle(sequence) => {
                let proof = self.prove_bundle(place, *sequence);
                return self.respond_soon(origin, id, Response::Proof(proof));
            }
            Request::Sync => {
                self.nodes[place].disk.sync();
                return self.respond_soon(origin, id, Response::Done(Ok(())));
            }
            Request::CreateReplica(record) => {
                let created = self.create_replica(place, (**record).clone());
                return self.respond_soon(origin, id, Response::Done(created));
            }
            Request::ConfirmEntity { key, value } => {
                let confirmed = self.confirm_entity(place, key, value);
                return self.respond_soon(origin, id, Response::Done(confirmed));
            }
            Request::LookupVault(vault) => {
                let found = self.look_up_vault(place, *vault);
                return self.respond_soon(origin, id, Response::Done(found));
            }
        };
        let call = self.register_call(origin, id, timeout, on_timeout);
        match request {
            Request::Propose { shard, command } => self.propose_for(origin, call, shard, command),
            Request::ReadIndex { shard, .. } => {
                let token = self.clients.token(place, Waiter::Control(call));
                self.read_index(place, shard, token);
            }
            Request::Peer { node, request, .. } => self.send_request(place, call, node, request),
            _ => unreachable!("the other requests were executed above"),
        }
    }

    fn register_call(
        &mut self,
        origin: Origin,
        id: RequestId,
        timeout: Duration,
        on_timeout: Response,
    ) -> u64 {
        let expires_at = self.now + timeout.as_micros() as Micros;
        self.control.made += 1;
        self.counts.control_requests += 1;
        self.control.pending.insert(self.control.made, Call { origin, id, expires_at, on_timeout });
        self.control.made
    }

    /// Delivers a response after a short delay.
    pub(crate) fn respond_soon(&mut self, origin: Origin, id: RequestId, response: Response) {
        let call = self.register_call(origin, id, PROPOSE_TIMEOUT, response.clone());
        let wait_us = 1 + self.control.chance.below(LOCAL_US);
        self.after(wait_us, Event::Control(Box::new(Message::Response { call, response })));
    }

    fn propose_for(&mut self, origin: Origin, call: u64, shard: ShardId, command: Vec<u8>) {
        let place = origin.place;
        if let Some(command) = system_command(&command) {
            if !matches!(command, SystemCommand::StoreBundleLink(_)) {
                self.report(|| format!("node {place} {:?} proposes {command:?}", origin.job));
            }
            self.check_proposal(origin, &command);
        }
        if self.swarm.moves_vaults {
            self.vault_moves.remember(shard, &command);
        }
        self.propose(place, shard, command, Waiter::Control(call));
        let chance = &mut self.control.chance;
        if self.phase == Phase::Faults && chance.hits(CRASH_PPM) {
            let (for_us, pick) = (1 + chance.below(1_000_000), chance.below(u64::MAX));
            self.counts.drivers_crashed += u64::from(self.crash_for(place, for_us, pick, false));
        }
    }

    /// Handles the core's response to a proposal, or to a read index if there is no result.
    pub(crate) fn core_responded(
        &mut self,
        call: u64,
        result: Result<Option<CommandResult>, Rejection>,
    ) {
        let response = match self.control.pending.get(&call).map(|call| &call.on_timeout) {
            None => return,
            Some(Response::ReadIndex(_)) => Response::ReadIndex(result.map(drop)),
            Some(_) => {
                Response::Proposed(result.map(|result| result.expect("a command has a result")))
            }
        };
        self.end_call(call, response);
    }

    fn end_call(&mut self, call: u64, mut response: Response) {
        if let Some(Call { origin, id, .. }) = self.control.pending.remove(&call) {
            self.tamper_with_response(origin, &mut response);
            self.resume_task(origin, id, response);
        }
    }

    pub(super) fn expire_calls(&mut self) {
        let expired = self.control.pending.extract_if(.., |_, call| call.expires_at <= self.now);
        for (_, Call { origin, id, on_timeout, .. }) in expired.collect::<Vec<_>>() {
            self.resume_task(origin, id, on_timeout);
        }
    }

    fn send_request(&mut self, place: usize, call: u64, to: NodeId, request: PeerRequest) {
        let from = self.nodes[place].store;
        match self.place_of(to).filter(|&there| self.nodes[there].process.is_some()) {
            Some(there) => {
                self.transmit(place, there, Message::Request { call, from, to, request })
            }
            None => self.end_call(call, Response::Peer(Err("connection refused".to_owned()))),
        }
    }

    pub(super) fn send_response(
        &mut self,
        place: usize,
        call: u64,
        result: Result<PeerResponse, String>,
    ) {
        if let Some(caller) = self.control.pending.get(&call).map(|call| call.origin.place) {
            self.transmit(
                place,
                caller,
                Message::Response { call, response: Response::Peer(result) },
            );
        }
    }

    fn transmit(&mut self, from: usize, to: usize, message: Message) {
        if self.network.delivers(from, to) {
            let at = if from == to { self.now } else { self.arrival(from, to) };
            self.at(at, Event::Control(Box::new(message)));
        }
    }

    pub(crate) fn deliver_call(&mut self, message: Message) {
        match message {
            Message::Response { call, response } => self.end_call(call, response),
            Message::Request { call, from, to, request } => {
                let Some(place) = self.place_of(to) else { return };
                self.spawn(place, Job::Serve(call), move |cx| {
                    let served = peer::serve(cx, Some(from), &request)?;
                    Ok(Completion::Served(served.map_err(|error| error.to_string())))
                });
            }
        }
    }

    fn create_replica(&mut self, place: usize, record: ReplicaBoot) -> Result<(), String> {
        let node = &mut self.nodes[place];
        if !is_gone(&node.disk, record.shard) || boot::shards(&node.disk).contains(&record.shard) {
            return Err("the store has rows of the shard".to_owned());
        }
        self.counts.returned += u64::from(node.destroyed.contains(&record.shard));
        node.disk.write(first_rows(&record));
        node.disk.sync();
        self.report(|| {
            format!("node {place} creates replica {} of shard {}", record.replica_id, record.shard)
        });
        self.start_replica(place, record);
        self.wake(place);
        Ok(())
    }

    /// Stands in for a signed proof: the value is in the local replica of `_system`, or in that of its leader.
    fn confirm_entity(&self, place: usize, key: &str, value: &[u8]) -> Result<(), String> {
        let leader = self.leader_place(ShardId::SYSTEM);
        let signed = leader.and_then(|leader| self.peer_metadata(place, leader));
        let mut versions = self.stored_metadata(place).into_iter().chain(signed);
        let is_confirmed = versions.any(|version| version.value(key) == Some(value));
        is_confirmed.then_some(()).ok_or_else(|| format!("no quorum has confirmed {key}"))
    }

    fn look_up_vault(&self, place: usize, vault: VaultRef) -> Result<(), String> {
        let cache = &self.nodes[place].process.as_ref().expect("it asks").cache;
        let replicas = cache.metadata.shard(ShardId::SYSTEM).map(|system| self.members(system));
        let version =
            replicas.iter().flatten().find_map(|&(peer, _)| self.peer_metadata(place, peer));
        let version = version.ok_or("no replica of _system responded")?;
        if let Some(entity) = version.vaults.get(&vault) {
            cache.directory.learn_vault(version.height, entity.clone());
        }
        Ok(())
    }
}
