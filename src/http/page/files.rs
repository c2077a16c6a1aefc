//! Static files of the web page, embedded in the binary.
//!
//! The page loads no external resources, because nodes often run without internet access.

use axum::Router;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use ledger_proof::hash;

use super::Page;

/// Browsers must revalidate on every use, because the files change with each release.
const CACHE_REVALIDATE: &str = "no-cache";

const SCRIPT_TYPE: &str = "text/javascript; charset=utf-8";

/// Path, type and content of each file.
const FILES: [(&str, &str, &[u8]); 7] = [
    ("/", "text/html; charset=utf-8", include_bytes!("page.html")),
    ("/page/page.css", "text/css; charset=utf-8", include_bytes!("page.css")),
    ("/page/page.mjs", SCRIPT_TYPE, include_bytes!("page.mjs")),
    ("/page/proof.mjs", SCRIPT_TYPE, include_bytes!("proof.mjs")),
    ("/page/verifier.mjs", SCRIPT_TYPE, include_bytes!("verifier.mjs")),
    ("/page/icon.svg", "image/svg+xml", include_bytes!("icon.svg")),
    ("/page/verifier.wasm", "application/wasm", include_bytes!("verifier.wasm")),
];

pub(super) fn routes() -> Router<Page> {
    FILES.into_iter().fold(Router::new(), |router, (path, content, bytes)| {
        let tag = format!("\"{}\"", hash::plain(bytes));
        let tag = HeaderValue::from_str(&tag).expect("hexadecimal digits in quotes");
        router.route(
            path,
            get(move |requested: HeaderMap| async move { send(&requested, tag, content, bytes) }),
        )
    })
}

/// Returns the file, or 304 if the browser's cached copy is current.
fn send(
    requested: &HeaderMap,
    tag: HeaderValue,
    content: &'static str,
    bytes: &'static [u8],
) -> Response {
    let is_known = requested.get(header::IF_NONE_MATCH) == Some(&tag);
    let mut response = match is_known {
        true => StatusCode::NOT_MODIFIED.into_response(),
        false => ([(header::CONTENT_TYPE, content)], bytes).into_response(),
    };
    let headers = response.headers_mut();
    headers.insert(header::ETAG, tag);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static(CACHE_REVALIDATE));
    response
}
