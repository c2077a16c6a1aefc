//! `VerifiedList`: paginated lists with a proof of completeness.
//!
//! The page token binds later pages to the state of the first one, so all pages are read at the same height.

use ledger_proof::{ConsistencyProof, ListLimits, ListPage, ListProof, VerifiedList};
use ledger_proto::convert::lists::{self, ListSelector};
use ledger_proto::convert::reads::consistency;
use ledger_proto::convert::{Consistency, ids, reads};
use ledger_proto::method;
use ledger_proto::v1;
use ledger_shard::{ListRequest, LogSizes, ProvedList, VaultRow};
use ledger_types::VaultRef;
use tonic::{Request, Response};

use super::verified::{block_proof, check_heights, covering_size, state_of};
use crate::api::reads::lists::list_query;
use crate::api::reads::page_token::{PageCursor, Query};
use crate::api::reads::read::blocking;
use crate::api::service::Api;
use crate::error::Failure;
use crate::routing::{Call, Freshness, Owner, ReadTarget, query_failure};
use crate::signing::checkpoints::SignedCheckpoint;

/// The validated parameters of a list.
struct VerifiedListQuery {
    vault: VaultRef,
    prefix: Vec<u8>,
    items_max: usize,
    at_height: Option<u64>,
    min_height: u64,
    known_size: Option<u64>,
    consistency: Consistency,
}

impl VerifiedListQuery {
    fn from_request(message: &v1::VerifiedListRequest) -> Result<VerifiedListQuery, Failure> {
        check_heights(message.at_height, message.min_height)?;
        let list: ListSelector = lists::list_of(message.list.clone())?;
        Ok(VerifiedListQuery {
            vault: ids::vault_ref(message.namespace_id, message.vault_id)?,
            prefix: list.prefix(),
            items_max: reads::page_items("limit", message.limit)?,
            at_height: message.at_height,
            min_height: message.min_height.unwrap_or(0),
            known_size: message.known_size,
            consistency: consistency(message.consistency)?,
        })
    }

    /// The smallest number of blocks that the first page's signed checkpoint must cover.
    fn size_min(&self) -> u64 {
        covering_size(self.at_height.unwrap_or(self.min_height), self.known_size)
    }

    /// Builds the request for one page. Half of `page_bytes` is for keys and records, and half for values; the page
    /// ends when either limit is reached.
    fn request<'a>(&'a self, kept: Option<&'a [u8]>, page_bytes: usize) -> ListRequest<'a> {
        let value_bytes = page_bytes / 2;
        let limits = ListLimits { items: self.items_max, leaf_bytes: value_bytes };
        ListRequest { prefix: &self.prefix, kept, limits, value_bytes }
    }

    /// Page tokens are bound to one list, vault and height.
    fn query(&self) -> Query {
        list_query("VerifiedList", self.vault, self.at_height).bytes(&self.prefix)
    }
}

impl Api {
    pub(crate) async fn verified_list(
        &self,
        request: Request<v1::VerifiedListRequest>,
    ) -> Result<Response<v1::VerifiedListResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let requested = VerifiedListQuery::from_request(&message)?;
        let Some(cursor) = self.cursor(&call, &requested.query(), &message.page_token)? else {
            let local = |owner| self.first_page(&call, owner, &requested);
            return call.serve(method::VERIFIED_LIST, requested.vault, message, local).await;
        };
        if requested.min_height > cursor.height {
            return Err(Failure::field(
                "min_height",
                "min_height is above the height of the page token",
            ));
        }
        // Later pages need no signature, so any replica that has the height can serve them.
        let freshness = Freshness { consistency: Consistency::Eventual, height_min: cursor.height };
        let local = |_: &VaultRow, _: &v1::VerifiedListRequest| {
            let reader = &call.context.reader;
            let request = requested.request(Some(&cursor.after), call.page_bytes());
            let sizes = LogSizes::default();
            let prove = || reader.prove_list_at(requested.vault, cursor.height, &request, sizes);
            let proved = blocking(usize::MAX, prove).map_err(query_failure)?;
            let ProvedList { list, values, .. } = proved.ok_or(Failure::PageToken)?;
            let next_page_token = self.token_after(&call, &requested, cursor.height, &list);
            let package = page(list, values, true).encode();
            Ok(v1::VerifiedListResponse { package, height: cursor.height, next_page_token })
        };
        let target = ReadTarget::existing(requested.vault, freshness).at(Some(cursor.height));
        call.read(method::VERIFIED_LIST, target, message, local).await
    }

    async fn first_page(
        &self,
        call: &Call,
        owner: Owner,
        requested: &VerifiedListQuery,
    ) -> Result<v1::VerifiedListResponse, Failure> {
        if requested.consistency == Consistency::Linearizable {
            call.fresh_row(owner, Consistency::Linearizable).await?;
        }
        let mut size_min = requested.size_min();
        match requested.at_height {
            Some(height) => call.check_kept(owner, height)?,
            None => size_min = size_min.max(call.owned_row(owner)?.log_size),
        }
        let signed = self.checkpoint_covering(call, owner, size_min).await?;
        let prove = || tokio::task::block_in_place(|| prove_first(call, requested, &signed));
        let proved = match requested.at_height {
            Some(_) => call.run_historical_read(requested.vault, prove).await,
            None => prove(),
        };
        let ProvedList { mut state, list, values } = proved?;
        if state_of(requested.vault, &state) != signed.state {
            // The vault's log was replaced between the checkpoint and the proof.
            return Err(Failure::WrongShard { owner_epoch: None });
        }
        let path = std::mem::take(&mut state.consistency);
        let growth = requested.known_size.map(|from_size| ConsistencyProof { from_size, path });
        let block = block_proof(&state, &signed, growth)?;
        let next_page_token = self.token_after(call, requested, state.height, &list);
        let package = VerifiedList { block, page: page(list, values, false) }.encode();
        Ok(v1::VerifiedListResponse { package, height: state.height, next_page_token })
    }

    fn token_after(
        &self,
        call: &Call,
        requested: &VerifiedListQuery,
        height: u64,
        list: &ListProof,
    ) -> String {
        let Some(last) = list.continuation_key(&requested.prefix) else { return String::new() };
        // The cursor needs no timestamp, because the client filters expired entities.
        let cursor = PageCursor { height, time_seconds: 0, after: last.to_vec() };
        self.tokens(&call.context).seal(&requested.query(), &cursor)
    }
}

/// Proves the first page in the log of the signed checkpoint: at the tip if that is still the signed state, otherwise
/// at the historical height from stored rows.
fn prove_first(
    call: &Call,
    requested: &VerifiedListQuery,
    signed: &SignedCheckpoint,
) -> Result<ProvedList, Failure> {
    let reader = &call.context.reader;
    let request = requested.request(None, call.page_bytes());
    if requested.at_height.is_none() {
        let tip = reader.prove_list(requested.vault, &request, requested.known_size);
        let tip = tip.map_err(query_failure)?;
        if let Some(tip) = tip.filter(|tip| state_of(requested.vault, &tip.state) == signed.state) {
            return Ok(tip);
        }
    }
    let size = signed.state.size;
    let height = requested.at_height.unwrap_or(size.saturating_sub(1));
    let sizes = LogSizes { log_size: Some(size), known_size: requested.known_size };
    let proved = reader.prove_list_at(requested.vault, height, &request, sizes);
    let nothing_kept = Failure::Internal("unexpected missing cursor key on a first page");
    proved.map_err(query_failure)?.ok_or(nothing_kept)
}

/// Builds a page from a list proof and its values. Later pages omit the first value, which the previous page returned.
/// Relationships have empty values.
fn page(proof: ListProof, values: Vec<Option<Vec<u8>>>, is_later: bool) -> ListPage {
    let values = values.into_iter().skip(usize::from(is_later));
    ListPage { proof, values: values.map(Option::unwrap_or_default).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requested(
        change: impl Fn(&mut v1::VerifiedListRequest),
    ) -> Result<VerifiedListQuery, Failure> {
        let list = ListSelector::Resource { resource: "doc:1".to_owned(), relation: None };
        let mut request = v1::VerifiedListRequest {
            namespace_id: Some(v1::NamespaceId { id: 1 }),
            list: Some(list.into()),
            ..v1::VerifiedListRequest::default()
        };
        change(&mut request);
        VerifiedListQuery::from_request(&request)
    }

    #[test]
    fn checkpoint_size_covers_height_and_known_size() {
        let sizes = |at_height, min_height, known_size| {
            let requested = requested(|request| {
                (request.at_height, request.min_height) = (at_height, min_height);
                request.known_size = known_size;
            });
            requested.map(|requested| requested.size_min()).ok()
        };
        assert_eq!(sizes(None, None, None), Some(1));
        assert_eq!(sizes(Some(4), None, Some(3)), Some(5));
        assert_eq!(sizes(None, Some(4), Some(9)), Some(9));
        assert_eq!(sizes(Some(u64::MAX), None, None), Some(u64::MAX));
        assert_eq!(sizes(Some(4), Some(4), None), None);
    }

    #[test]
    fn page_token_is_bound_to_list_and_height() {
        use ledger_types::ClusterId;

        use crate::api::reads::page_token::PageTokens;

        let tokens = PageTokens::new(ClusterId([5; 16]));
        let list = requested(|_| ()).unwrap();
        let cursor = PageCursor { height: 3, time_seconds: 0, after: b"\x02k".to_vec() };
        let token = tokens.seal(&list.query(), &cursor);
        let larger = requested(|request| request.limit = 7).unwrap();
        assert_eq!(tokens.open(&larger.query(), &token).unwrap(), cursor);
        let narrower = |request: &mut v1::VerifiedListRequest| {
            let relation = Some("viewer".to_owned());
            let list = ListSelector::Resource { resource: "doc:1".to_owned(), relation };
            request.list = Some(list.into());
        };
        for other in [
            requested(narrower).unwrap(),
            requested(|request| request.at_height = Some(3)).unwrap(),
            requested(|request| request.vault_id = Some(v1::VaultId { id: 2 })).unwrap(),
        ] {
            assert!(matches!(tokens.open(&other.query(), &token), Err(Failure::PageToken)));
        }
    }
}
