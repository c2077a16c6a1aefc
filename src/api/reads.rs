//! Methods that return a vault's content, without proofs.

pub(crate) mod blocks;
pub(crate) mod export;
pub(crate) mod historical;
pub(crate) mod lists;
pub(crate) mod page_token;
pub(crate) mod read;
pub(crate) mod watch;
pub(crate) mod watch_changes;

use ledger_proto::v1;
use ledger_proto::v1::read_service_server::ReadService;
use tonic::{Request, Response, Status};

use super::service::{Api, methods};

methods! {
    ReadService {
        read(v1::ReadRequest) -> v1::ReadResponse;
        batch_read(v1::BatchReadRequest) -> v1::BatchReadResponse;
        verified_read(v1::VerifiedReadRequest) -> v1::VerifiedReadResponse;
        historical_read(v1::HistoricalReadRequest) -> v1::HistoricalReadResponse;
        watch_blocks(v1::WatchBlocksRequest) -> watch::BlockStream;
        get_block(v1::GetBlockRequest) -> v1::GetBlockResponse;
        get_block_range(v1::GetBlockRangeRequest) -> v1::GetBlockRangeResponse;
        get_tip(v1::GetTipRequest) -> v1::GetTipResponse;
        get_client_state(v1::GetClientStateRequest) -> v1::GetClientStateResponse;
        list_relationships(v1::ListRelationshipsRequest) -> v1::ListRelationshipsResponse;
        check_relationship(v1::CheckRelationshipRequest) -> v1::CheckRelationshipResponse;
        list_resources(v1::ListResourcesRequest) -> v1::ListResourcesResponse;
        list_entities(v1::ListEntitiesRequest) -> v1::ListEntitiesResponse;
    }

    type WatchBlocksStream = watch::BlockStream;
}
