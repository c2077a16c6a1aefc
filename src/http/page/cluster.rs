//! Node and shard health for the web page, as in `ledger-admin cluster-status`.
//!
//! This module queries the nodes. The client library interprets their responses, so that the page and the CLI agree.

use std::time::Duration;

use ledger_client::cluster_health::ClusterHealth;
use ledger_client::{Client, ClientConfig, ClientError};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::api::Api;
use crate::error::Failure;

/// Overall timeout for querying all nodes.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Queries the status of all nodes.
#[derive(Default)]
pub(super) struct Survey {
    /// The cached client, and the addresses that it was created for.
    client: Mutex<Option<(Vec<String>, Client)>>,
}

impl Survey {
    /// Returns the cluster's health, with the name of the reporting node.
    pub(super) async fn cluster(&self, api: &Api) -> Result<Value, Failure> {
        let unusable =
            |_: ClientError| Failure::Internal("no usable node address for the web page");
        let client = self.client(api).map_err(unusable)?;
        let health = ClusterHealth::of(&client.query_nodes(RESPONSE_TIMEOUT).await);
        let mut state = health.to_json();
        let context = api.slot().peek();
        state["node"] = json!(api.node_name());
        state["cluster"] = json!(context.map(|context| &context.identity.domain));
        Ok(state)
    }

    /// Returns a client for the current members. A client with outdated members would wait for removed nodes to time
    /// out.
    fn client(&self, api: &Api) -> Result<Client, ClientError> {
        let addresses = api.member_addresses();
        let mut client = self.client.lock();
        if let Some((known, client)) = &*client
            && *known == addresses
        {
            return Ok(client.clone());
        }
        let made = Client::unconnected(ClientConfig::new(addresses.clone()))?;
        *client = Some((addresses, made.clone()));
        Ok(made)
    }
}
