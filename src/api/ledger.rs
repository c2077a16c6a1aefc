//! The method table of the `Ledger` service, and `GetServerInfo`.
//!
//! The other handlers are in `proofs`, `reads`, `writes` and `admin`.

use ledger_proto::convert::limits::wire_limits;
use ledger_proto::v1;
use ledger_proto::v1::ledger_server::Ledger;
use ledger_shard::IN_FLIGHT_BYTES_MAX;
use ledger_types::limits::{DATA_STREAMS_PER_NODE_MAX, WATCHES_PER_NODE_MAX};
use tonic::{Request, Response, Status, Streaming};

use super::reads::{export, watch_changes};
use super::writes::{import, write_stream};
use crate::api::service::{Api, methods};
use crate::error::Failure;
use crate::limits::admission::NAMESPACE_IN_FLIGHT_BYTES_MAX;

const API_VERSION: &str = "ledger.v1";

impl Api {
    async fn get_server_info(
        &self,
        _request: Request<v1::GetServerInfoRequest>,
    ) -> Result<Response<v1::GetServerInfoResponse>, Failure> {
        let mut features = [
            "client-sequences",
            "verified-get",
            "verified-list",
            "watch-changes",
            "write-stream",
            "bulk",
        ]
        .map(str::to_owned)
        .to_vec();
        // Not available before the node has started.
        let config = self.slot.peek().map(|context| &context.config);
        let admission = self.slot.peek().map(|context| &context.admission);
        if config.is_some_and(|config| config.auto_create_vaults) {
            features.push("auto-create-vaults".to_owned());
        }
        Ok(Response::new(v1::GetServerInfoResponse {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            api_version: API_VERSION.to_owned(),
            limits: Some(wire_limits()),
            features,
            namespace_operations_per_second: admission.map_or(0, |it| it.per_second()),
            in_flight_bytes_max: IN_FLIGHT_BYTES_MAX as u64,
            namespace_in_flight_bytes_max: NAMESPACE_IN_FLIGHT_BYTES_MAX as u64,
            watches_per_client_max: self.client_max(WATCHES_PER_NODE_MAX) as u64,
            data_streams_per_client_max: self.client_max(DATA_STREAMS_PER_NODE_MAX) as u64,
            past_reads_per_namespace_max: admission
                .map_or(0, |it| it.historical_reads_max() as u64),
            request_memory_bytes_max: config.map_or(0, |it| it.request_memory_bytes),
            connections_max: config.map_or(0, |it| it.connections_max as u64),
            connections_per_address_max: config
                .map_or(0, |it| it.client_max(it.connections_max) as u64),
        }))
    }
}

methods! {
    Ledger {
        get_status(v1::GetStatusRequest) -> v1::GetStatusResponse;
        get_server_info(v1::GetServerInfoRequest) -> v1::GetServerInfoResponse;
        get_checkpoint(v1::GetCheckpointRequest) -> v1::GetCheckpointResponse;
        verified_get(v1::VerifiedGetRequest) -> v1::VerifiedGetResponse;
        get_receipt(v1::GetReceiptRequest) -> v1::GetReceiptResponse;
        get_consistency_proof(v1::GetConsistencyProofRequest) -> v1::GetConsistencyProofResponse;
        verified_list(v1::VerifiedListRequest) -> v1::VerifiedListResponse;
        watch_changes(v1::WatchChangesRequest) -> watch_changes::ChangeStream;
        get_trust_bundle(v1::GetTrustBundleRequest) -> v1::GetTrustBundleResponse;
        write_stream(Streaming<v1::WriteStreamRequest>) -> write_stream::WriteResponses;
        import_bulk(Streaming<v1::ImportBulkRequest>) -> import::ImportResponses;
        export_bulk(v1::ExportBulkRequest) -> export::ExportChunks;
        raise_feature_level(v1::RaiseFeatureLevelRequest) -> v1::RaiseFeatureLevelResponse;
        restore_vault(v1::RestoreVaultRequest) -> v1::RestoreVaultResponse;
        restore_blocks(v1::RestoreBlocksRequest) -> v1::RestoreBlocksResponse;
    }

    type WatchChangesStream = watch_changes::ChangeStream;
    type WriteStreamStream = write_stream::WriteResponses;
    type ImportBulkStream = import::ImportResponses;
    type ExportBulkStream = export::ExportChunks;
}
