//! Queries the status of all nodes concurrently, with a short timeout. This is also the fallback when the leader of
//! `_system` is unresponsive. Callers interpret the responses.

use std::time::Duration;

pub(crate) use ledger_client::NodeStatusResult;
use ledger_client::{Client, ClientError};
use tokio::time::{sleep, timeout};

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::session;

/// Overall timeout for all nodes. It is short because operators need a quick result during an outage.
const TIME_MAX: Duration = Duration::from_millis(1_600);
/// Head start for the leader of `_system` before all nodes are queried. Without it, every request would fan out to all
/// nodes.
const LEADER_HEDGE_DELAY: Duration = Duration::from_millis(200);

/// Outcome of a request to the leader of `_system`.
pub(crate) enum Replied<T> {
    Leader(T),
    /// The leader's error, and the statuses of the other nodes.
    Others(ClientError, Vec<NodeStatusResult>),
}

/// Queries every configured node, and every node discovered from the responses. Fails if no node responds.
pub(crate) async fn query_all_nodes(
    global: &GlobalOptions,
) -> Result<(Client, Vec<NodeStatusResult>), Failure> {
    let client = Client::unconnected(session::config(global))?;
    let replies = client.query_nodes(global.deadline.min(TIME_MAX)).await;
    Ok((client, require_any_response(replies)?))
}

/// Sends a read-only request to the leader of `_system`, and hedges it with a delayed status query to all nodes. Fails
/// if no node responds.
pub(crate) async fn query_leader<T, F>(
    global: &GlobalOptions,
    probe: impl FnOnce(Client) -> F,
) -> Result<Replied<T>, Failure>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let client = Client::unconnected(session::config(global))?;
    let time_max = global.deadline.min(TIME_MAX);
    let request = timeout(time_max, probe(client.with_deadline(time_max)));
    // The leader's response is returned as `Err`, so that `try_join!` cancels the other future.
    let leader = async {
        let late =
            ClientError::DeadlineExceeded { waited: time_max, outcome_unknown: false, last: None };
        match request.await.unwrap_or(Err(late)) {
            Ok(reply) => Err(reply),
            Err(error) => Ok(error),
        }
    };
    let others = async {
        sleep(LEADER_HEDGE_DELAY).await;
        Ok::<_, T>(client.query_nodes(time_max.saturating_sub(LEADER_HEDGE_DELAY)).await)
    };
    match tokio::try_join!(leader, others) {
        Err(reply) => Ok(Replied::Leader(reply)),
        Ok((error, replies)) => Ok(Replied::Others(error, require_any_response(replies)?)),
    }
}

/// Returns the status responses of the nodes. Fails if no node responded.
fn require_any_response(replies: Vec<NodeStatusResult>) -> Result<Vec<NodeStatusResult>, Failure> {
    match replies.iter().find_map(|one| Some((one, one.status.as_ref().err()?))) {
        Some((first, error)) if replies.iter().all(|one| one.status.is_err()) => {
            Err(Failure::failed(format!(
                "no node responded; {}: {error}; set --addresses to the HOST:PORT of a running node",
                first.address
            )))
        }
        _ => Ok(replies),
    }
}
