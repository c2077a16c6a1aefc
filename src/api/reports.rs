//! Receives status reports from other nodes. A report is accepted only from an authenticated node.

use std::sync::Arc;

use ledger_proto::internal::reports_server::Reports;
use ledger_proto::internal::{ReportRequest, ReportResponse};
use tonic::{Request, Response, Status};

use crate::context::NodeContext;
use crate::error::Failure;
use crate::routing::forwarder;
use crate::transport::forwarding_proof::FORWARDED_BY;

pub(super) struct ReportService {
    pub(super) context: Arc<NodeContext>,
}

#[tonic::async_trait]
impl Reports for ReportService {
    async fn report(
        &self,
        request: Request<ReportRequest>,
    ) -> Result<Response<ReportResponse>, Status> {
        let pass = request.metadata().get(FORWARDED_BY);
        let sender = pass.and_then(|pass| forwarder(&self.context, pass));
        let unproved = || Failure::field(FORWARDED_BY, "the report lacks a valid node token");
        let sender = sender.ok_or_else(unproved)?;
        Ok(Response::new(self.context.planner.take(sender, request.get_ref())))
    }
}
