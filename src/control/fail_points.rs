//! Fail points around the requests of controllers, which contain none themselves.

use ledger_meta::commands::SystemCommand;
use ledger_meta::controllers::admission::propose_if_confirmed;
use ledger_meta::controllers::peer::PeerError;
use ledger_meta::controllers::{
    Operation, PeerRequest, PeerResponse, ProposeOutcome, ReleaseProbe, Request, Response, Subject,
};
use ledger_shard::{Command, CommandKind, CommandResult, Rejection};
use tokio::task::block_in_place;

/// Evaluates a fail point, and returns true if its action is `return`. A pause blocks no other task.
fn is_set(name: &str) -> bool {
    block_in_place(|| fail::eval(name, |_| ()).is_some())
}

/// Executes a request of a scheduled attempt, unless a test pauses the attempt, kills it, or forges the response.
pub(super) async fn intercept<F: Future<Output = Response>>(
    subject: Subject,
    request: Request,
    execute: impl FnOnce(Request) -> F,
) -> Response {
    let (before, after) = points(subject, &request);
    if before.is_some_and(is_set) {
        // Simulates a leader that falsely reports success, or a planned change that is never proposed.
        return match request {
            _ if subject == Subject::Placement => Response::Proposed(Err(Rejection::Busy)),
            Request::Propose { .. } => Response::Proposed(Ok(CommandResult::VaultAdopted)),
            _ => Response::Peer(Ok(PeerResponse::Proposed(ProposeOutcome::Applied))),
        };
    }
    let response = execute(request).await;
    if let Some(after) = after {
        is_set(after);
    }
    response
}

/// The names of the fail points before and after a request.
fn points(subject: Subject, request: &Request) -> (Option<&'static str>, Option<&'static str>) {
    let command = match request {
        Request::Propose { command, .. }
        | Request::Peer { request: PeerRequest::Propose { command, .. }, .. } => command,
        Request::Peer { request: PeerRequest::ConfirmRelease { .. }, .. } => {
            let is_move = matches!(subject, Subject::VaultMove(_));
            return (is_move.then_some("handover::released"), None);
        }
        _ => return (None, None),
    };
    let command = Command::decode(command).expect("controllers propose well-formed commands");
    let is = |kind: CommandKind| command.kind == kind as u8;
    let system =
        is(CommandKind::System).then(|| SystemCommand::decode(command.body).ok()).flatten();
    let before = match (subject, system) {
        (Subject::VaultMove(_), Some(SystemCommand::DecideVaultMove(decision))) => {
            // A busy node may abort a move; a test that pauses after the decision then pauses the next move instead.
            let decided = decision.released.map(|_| "handover::decided");
            return (Some("handover::confirmed"), decided);
        }
        (Subject::VaultMove(_), Some(_)) => "handover::adopted",
        (Subject::VaultMove(_), None) if is(CommandKind::ReleaseVault) => "handover::begun",
        (Subject::VaultMove(_), None) => "handover::adopted_by_nobody",
        (Subject::Vaults(_), None) => "vaults::made_by_nobody",
        (Subject::Placement, Some(SystemCommand::ChangeReplicas(_))) => "planner::propose",
        _ => return (None, None),
    };
    (Some(before), None)
}

/// The operation that replaces the handler of a peer's request, if a test has set one.
pub(super) fn serve(request: &PeerRequest) -> Option<Operation<Result<PeerResponse, PeerError>>> {
    match request {
        PeerRequest::Propose { shard, command } if is_set("commands::is_due") => {
            let (shard, command) = (*shard, command.clone());
            Some(Operation::new(move |cx| {
                Ok(Ok(PeerResponse::Proposed(propose_if_confirmed(cx, shard, &command)?)))
            }))
        }
        PeerRequest::ConfirmRelease { probe, .. } => {
            let is_released = matches!(probe, ReleaseProbe::Released(_));
            let fails =
                is_set("handover::confirm") || is_released && is_set("handover::confirm_released");
            let error = || PeerError::Unconfirmed("fail point triggered".to_owned());
            fails.then(|| Operation::new(move |_| Ok(Err(error()))))
        }
        _ => None,
    }
}
