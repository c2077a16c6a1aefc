//! The web page: its HTTP endpoints, and its behavior in a browser.

use std::net::SocketAddr;
use std::path::Path;

use ledger_client::{SavedProof, read_bundle};
use ledger_proof::{TimeRule, hash};
use serde_json::Value;

use super::browser::Browser;
use super::harness::*;
use super::log_files::{Reply, query};
use super::operators::Operator;

/// A name that the page must not interpret as HTML.
const HOSTILE_NAME: &str = "<img src=x onerror=\"window.taken=1\">";
const STORED: &str = "stored-value-of-a-customer";

fn get(address: SocketAddr, path: &str) -> Reply {
    query(address, &format!("GET {path}"), "")
}

fn json(address: SocketAddr, path: &str) -> Result<Value, String> {
    let reply = get(address, path);
    let text = String::from_utf8(reply.body).unwrap();
    assert!(!text.contains(STORED), "{path} shows what a vault contains");
    if reply.status == 200 { Ok(serde_json::from_str(&text).unwrap()) } else { Err(text) }
}

/// The static files support conditional requests with `ETag`.
fn static_files_are_cacheable(address: SocketAddr) {
    for path in ["/", "/page/verifier.wasm"] {
        let file = get(address, path);
        assert!(file.status == 200 && !file.body.is_empty(), "{path}: {}", file.head);
        let known = format!("if-none-match: {}\r\n", file.header("etag"));
        let again = query(address, &format!("GET {path}"), &known);
        assert!(again.status == 304 && again.body.is_empty(), "{path}: {}", again.head);
    }
}

/// The page's data matches `cluster-status`, and lists vaults by name with their latest blocks.
async fn state_is_shown(operator: &Operator, address: SocketAddr, vault: VaultRef, height: u64) {
    let printed = operator.reports("ledger-admin cluster-status --wait-healthy 1m -o json", 0);
    let printed: Value = serde_json::from_str(&printed).unwrap();
    let shown = eventually("the page reports a healthy cluster", async || {
        let shown = json(address, "/page/cluster")?;
        if shown["exit_code"] == 0 { Ok(shown) } else { Err(shown.to_string()) }
    })
    .await;
    assert_eq!((&shown["summary"], &shown["node"]), (&printed["summary"], &"0".into()));
    assert_eq!(shown["nodes"].as_array().unwrap().len(), 3);
    assert_eq!(shown["shards"].as_array().unwrap().len(), 9);
    eventually("the vault is listed with its newest block", async || {
        let listed = json(address, "/page/vaults")?;
        let vaults = listed["vaults"].as_array().unwrap();
        let found = vaults.iter().find(|one| one["vault"] == vault.vault.0).ok_or("no vault")?;
        assert_eq!(found["name"], format!("{HOSTILE_NAME}/{}", vault.vault));
        if found["height"] == height { Ok(()) } else { Err(listed.to_string()) }
    })
    .await;
    eventually("the block is among the newest", async || {
        let newest = json(address, "/page/blocks")?;
        let blocks = newest["blocks"].as_array().unwrap();
        let is_meant = |one: &&Value| one["vault"] == vault.to_string() && one["height"] == height;
        let block = blocks.iter().find(is_meant).ok_or_else(|| newest.to_string())?;
        assert_eq!(block["transactions"], 1);
        Ok::<(), String>(())
    })
    .await;
}

/// The page's block proof verifies against an operator's trust file and reveals no keys.
async fn newest_block_is_proved(
    operator: &Operator,
    address: SocketAddr,
    vault: VaultRef,
    height: u64,
    trust_file: &Path,
) {
    let path = trust_file.to_str().unwrap();
    let export = format!("--trust-on-first-use --state-dir {path}.state trust export {path}");
    operator.reports(&format!("ledger-admin {export}"), 0);
    let bundle = read_bundle(trust_file).unwrap().unwrap();
    let trust = get(address, "/page/trust").body;
    assert_eq!(trust, std::fs::read(trust_file).unwrap(), "the fingerprint is that of the file");
    for (vault, height) in [(vault, Some(height)), (VaultRef::SYSTEM, None)] {
        let proof = eventually("a proof is made", async || {
            let reply = get(address, &format!("/page/proof/{vault}"));
            if reply.status == 200 { Ok(reply.body) } else { Err(reply.text().to_owned()) }
        })
        .await;
        let now = now_seconds();
        let proved = SavedProof::decode(&proof).unwrap().verify(&bundle, TimeRule::Now(now));
        let values = proved.unwrap().into_values().unwrap();
        assert_eq!((values.vault, values.keys.len()), (vault, 0));
        assert!(height.is_none_or(|height| values.proved.block.header.height == height));
    }
    let reply = get(address, "/page/proof/77/1");
    let is_named = reply.text().contains("no replica of vault 77/1");
    assert!(reply.status == 404 && is_named, "{}", reply.text());
}

/// In a browser, the page shows the cluster, verifies a proof, and rejects the same proof with one byte changed.
async fn browser_verifies_proof(browser: &Browser, address: SocketAddr, vault: VaultRef) {
    browser.open(&format!("http://{address}/"));
    browser.shows("#headline", "Healthy: 3 nodes, 8 shards, ").await;
    browser.shows("#nodes", "Node 2").await;
    browser.shows("#vaults", HOSTILE_NAME).await;
    browser.shows("#blocks", HOSTILE_NAME).await;
    assert_eq!(browser.run("return document.images.length"), 1, "a name became an image");
    // The first vault is verified automatically.
    let proved = browser.shows("#outcome", "Verified by your browser").await;
    // The name is unverified, so it is not part of the result.
    assert!(proved.contains(&format!("Vault\n{vault}\n")), "{proved}");
    assert!(!proved.contains(HOSTILE_NAME), "{proved}");
    browser.click("#forge");
    browser.shows("#outcome", "Rejected: ").await;
    browser.click("#check button");
    browser.shows("#outcome", "Verified by your browser").await;
    let trust = get(address, "/page/trust").body;
    browser.shows("#keys", &hash::plain(&trust).to_string()).await;
    assert_eq!(browser.run("return typeof window.taken"), "undefined", "a name became a script");
    // On a busy machine a late response can make the cluster look degraded, so check only the title's prefix.
    assert_eq!(browser.run("return document.title.startsWith('Ledger')"), true);
    browser.narrow();
    let widths = browser.run("return [document.documentElement.scrollWidth, innerWidth]");
    assert_eq!(widths, serde_json::json!([390, 390]), "a phone has to scroll sideways");
}

/// The page verifies a proof file against a trust file, both supplied by the visitor.
async fn browser_verifies_uploaded_files(
    browser: &Browser,
    operator: &Operator,
    trust: &Path,
    vault: VaultRef,
) {
    let proof = trust.with_file_name("value.proof");
    let (trust_path, path) = (trust.to_str().unwrap(), proof.to_str().unwrap());
    let VaultRef { namespace, vault } = vault;
    let read = format!("get -n {namespace} -v {vault} -k key --save-proof {path}");
    operator
        .reports(&format!("ledger-admin --trust {trust_path} --state-dir {path}.state {read}"), 0);
    browser.choose("#trust-file", trust);
    browser.shows("#source", "the keys in cluster.trust").await;
    browser.choose("#proof-file", &proof);
    browser.shows("#outcome", STORED).await;
    let list = trust.with_file_name("list.proof");
    let read = format!("list relationships -n {namespace} -v {vault} --resource doc:other -o json");
    let files =
        format!("--trust {trust_path} --state-dir {path}.state --save-proof {}", list.display());
    let summary = operator.reports(&format!("ledger-admin {read} {files}"), 0);
    let summary: Value = serde_json::from_str(&summary).unwrap();
    browser.choose("#proof-file", &list);
    let shown = browser.shows("#outcome", r#"relationships with resource "doc:other""#).await;
    assert!(shown.contains(summary["block_time"].as_str().unwrap()), "{shown}");
    // A proof is not a valid trust file.
    browser.choose("#trust-file", &proof);
    browser.shows("#outcome", "Not verified: the trust file is malformed").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "make test-all"]
async fn web_ui_shows_status_and_verifies_proofs() {
    if !may_run_without_authorization() {
        return;
    }
    let mut cluster = Cluster::start(3).await;
    let vault = cluster.vaults(HOSTILE_NAME, 1).await[0];
    let height = cluster.node(0).put_with_retry(vault, "key", STORED.as_bytes()).await;
    let address = cluster.servers[0].spec().http_addr;
    static_files_are_cacheable(address);
    let operator = Operator::of(&cluster);
    state_is_shown(&operator, address, vault, height).await;
    let trust_file = cluster.directory("trust").join("cluster.trust");
    newest_block_is_proved(&operator, address, vault, height, &trust_file).await;
    if let Some(browser) = Browser::start(&cluster.directory("browser")) {
        browser_verifies_proof(&browser, address, vault).await;
        browser_verifies_uploaded_files(&browser, &operator, &trust_file, vault).await;
    }

    cluster.servers[2].kill();
    eventually("the page says which node is down", async || {
        let shown = json(address, "/page/cluster")?;
        let summary = shown["summary"].as_str().unwrap().to_owned();
        if summary.contains("node 2 is unreachable") { Ok(()) } else { Err(summary) }
    })
    .await;
}
