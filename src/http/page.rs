//! The web page at `/`: its embedded static files, and the JSON endpoints under `/page/`.
//!
//! Concurrency limits and short-lived caches bound the load that visitors can cause. The page is read-only, and never
//! shows the content of a vault.

mod cluster;
mod files;
mod vaults;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use ledger_types::VaultRef;
use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::log_files::{CACHE_NOTHING, failed, rejected};
use crate::api::{Api, LogFileError};
use crate::error::Failure;
use crate::limits::single_flight::SingleFlight;
use cluster::Survey;

/// Maximum number of concurrent requests for page data. Requests that miss the cache are coalesced. Together with
/// proofs and log files, this leaves connections for probes even if the listener has only 64.
const REQUESTS_MAX: usize = 24;
/// Maximum number of concurrent proof requests. Each queries the leaders of two shards, and may need signatures.
const PROOFS_MAX: usize = 4;
/// Cache lifetime of the cluster status. Each refresh queries every node.
const CLUSTER_AGE_MAX: Duration = Duration::from_secs(2);
const VAULTS_AGE_MAX: Duration = Duration::from_secs(2);
/// Cache lifetime of the list of latest blocks.
const BLOCKS_AGE_MAX: Duration = Duration::from_millis(500);

const JSON_TYPE: &str = "application/json";
const BYTES_TYPE: &str = "application/octet-stream";
/// Content security policy that allows only the page's own files, so that stored text cannot run as a script.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self' 'wasm-unsafe-eval'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

#[derive(Clone)]
struct Page {
    api: Api,
    shared: Arc<Shared>,
}

/// Limits and caches shared by all visitors.
struct Shared {
    requests: Semaphore,
    proofs: Semaphore,
    survey: Survey,
    cluster: SingleFlight<Bytes>,
    vaults: SingleFlight<Bytes>,
    blocks: SingleFlight<Bytes>,
}

pub(super) fn router<S: Clone + Send + Sync + 'static>(api: Api) -> Router<S> {
    let shared = Arc::new(Shared {
        requests: Semaphore::new(REQUESTS_MAX),
        proofs: Semaphore::new(PROOFS_MAX),
        survey: Survey::default(),
        cluster: SingleFlight::new(CLUSTER_AGE_MAX),
        vaults: SingleFlight::new(VAULTS_AGE_MAX),
        blocks: SingleFlight::new(BLOCKS_AGE_MAX),
    });
    files::routes()
        .route("/page/cluster", get(show_cluster))
        .route("/page/vaults", get(show_vaults))
        .route("/page/blocks", get(show_blocks))
        .route("/page/trust", get(send_trust))
        .route("/page/proof/{namespace}/{vault}", get(send_proof))
        .with_state(Page { api, shared })
}

/// Adds security headers to a response.
pub(super) async fn guard(mut response: Response) -> Response {
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn show_cluster(State(page): State<Page>) -> Response {
    let Some(_permit) = permit(&page.shared.requests) else { return too_many() };
    let Page { api, shared } = page.clone();
    let made = async move { shared.survey.cluster(&api).await.map(text) };
    sent(JSON_TYPE, page.shared.cluster.get(made).await)
}

/// Returns the first page of vaults, or the page after the token in `?after=`.
async fn show_vaults(State(page): State<Page>, RawQuery(query): RawQuery) -> Response {
    let Some(_permit) = permit(&page.shared.requests) else { return too_many() };
    let query = query.unwrap_or_default();
    match query.strip_prefix("after=") {
        None => {
            let api = page.api.clone();
            let made = async move { vaults::list(&api, None).await.map(text) };
            sent(JSON_TYPE, page.shared.vaults.get(made).await)
        }
        Some(digits) => {
            let Ok(token) = hex::decode(digits) else {
                return rejected(StatusCode::BAD_REQUEST, &Failure::PageToken);
            };
            let list = vaults::list(&page.api, Some(token)).await;
            sent(JSON_TYPE, list.map(text))
        }
    }
}

async fn show_blocks(State(page): State<Page>) -> Response {
    let Some(_permit) = permit(&page.shared.requests) else { return too_many() };
    let api = page.api.clone();
    let made = async move { vaults::newest_blocks(&api).await.map(text) };
    sent(JSON_TYPE, page.shared.blocks.get(made).await)
}

async fn send_trust(State(page): State<Page>) -> Response {
    sent(BYTES_TYPE, page.api.trust_bundle().map(Bytes::from))
}

async fn send_proof(
    State(page): State<Page>,
    Path((namespace, vault)): Path<(u64, u64)>,
) -> Response {
    let Some(_permit) = permit(&page.shared.proofs) else { return too_many() };
    let proof = Box::pin(page.api.newest_block_proof(VaultRef::new(namespace, vault))).await;
    sent(BYTES_TYPE, proof.map(Bytes::from))
}

fn text(response: Value) -> Bytes {
    Bytes::from(response.to_string())
}

fn permit(requests: &Semaphore) -> Option<SemaphorePermit<'_>> {
    requests.try_acquire().ok()
}

fn too_many() -> Response {
    let reason = "too many concurrent requests for the web page; retry later";
    rejected(StatusCode::SERVICE_UNAVAILABLE, &reason)
}

fn sent<E: Into<LogFileError>>(content: &'static str, made: Result<Bytes, E>) -> Response {
    match made {
        Ok(bytes) => {
            let headers = [(header::CONTENT_TYPE, content), (header::CACHE_CONTROL, CACHE_NOTHING)];
            (headers, bytes).into_response()
        }
        Err(error) => failed(error.into()),
    }
}
