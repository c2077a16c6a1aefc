//! A client built with the SDK of February 2026, which makes one call per run. Tests that need two SDK generations run
//! it as a process, because Cargo cannot link both into one binary.
//!
//! `older URL create NAME` prints a new namespace and a vault in it, `older URL names` all namespaces,
//! `older URL set NAMESPACE VAULT KEY VALUE` nothing, and `older URL get NAMESPACE VAULT KEY` the value.

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "its caller reads the output and shows a panic"
)]

use inferadb_ledger_sdk::{ClientConfig, LedgerClient, Operation, ServerSource};

#[tokio::main]
async fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let [url, call @ ..] = &arguments[..] else { panic!("no URL") };
    let config = ClientConfig::builder()
        .servers(ServerSource::from_static([*url]))
        .client_id(format!("older-{}", std::process::id()))
        .build()
        .unwrap();
    let client = LedgerClient::new(config).await.unwrap();
    let id = |text: &str| text.parse::<i64>().unwrap();
    match *call {
        ["create", name] => {
            let namespace = client.create_namespace(name).await.unwrap();
            let vault = client.create_vault(namespace).await.unwrap().vault_id;
            println!("{namespace} {vault}");
        }
        ["names"] => {
            for namespace in client.list_namespaces().await.unwrap() {
                println!("{}", namespace.name);
            }
        }
        ["set", namespace, vault, key, value] => {
            let set = Operation::set_entity(key, value.as_bytes().to_vec());
            client.write(id(namespace), Some(id(vault)), vec![set]).await.unwrap();
        }
        ["get", namespace, vault, key] => {
            let value = client.read_consistent(id(namespace), Some(id(vault)), key).await.unwrap();
            println!("{}", String::from_utf8(value.unwrap()).unwrap());
        }
        _ => panic!("unknown call: {call:?}"),
    }
}
