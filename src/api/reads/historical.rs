//! `HistoricalRead` and `VerifiedRead` of the published protocol: a value at a height, with headers.
//!
//! `merkle_proof` is always left unset. Its published format cannot express a proof for this state tree, and a client
//! that verified one would trust something that is not bound to the value.

use ledger_proto::convert::block::wire_header;
use ledger_proto::convert::{Consistency, ids, reads};
use ledger_proto::method;
use ledger_proto::v1;
use ledger_shard::VaultRow;
use ledger_types::VaultRef;
use ledger_types::limits::CHAIN_HEADERS_MAX;
use tonic::{Request, Response};

use super::read::{blocking, expiry_time_ns};
use crate::api::admin::vaults;
use crate::api::service::Api;
use crate::error::Failure;
use crate::routing::{Call, Freshness, ReadTarget, query_failure};

/// Validated parameters of `HistoricalRead` and `VerifiedRead`.
struct HistoricalReadQuery {
    vault: VaultRef,
    key: String,
    at_height: Option<u64>,
    /// The height after which headers are requested, if any are.
    headers_after: Option<u64>,
}

impl HistoricalReadQuery {
    fn new(
        vault: VaultRef,
        key: String,
        at_height: Option<u64>,
        headers_after: Option<u64>,
    ) -> Result<HistoricalReadQuery, Failure> {
        let key = reads::key(key)?;
        if let (Some(after), Some(height)) = (headers_after, at_height) {
            check_header_range(after, height)?;
        }
        Ok(HistoricalReadQuery { vault, key, at_height, headers_after })
    }

    /// Any replica that has the height can serve the read. Without a height, it must have reached the trusted height.
    fn target<A>(&self) -> ReadTarget<A> {
        let height_min = self.at_height.or(self.headers_after).unwrap_or(0);
        let freshness = Freshness { consistency: Consistency::Eventual, height_min };
        ReadTarget::existing(self.vault, freshness).at(self.at_height.or(self.headers_after))
    }

    fn find(&self, call: &Call) -> Result<v1::HistoricalReadResponse, Failure> {
        let reader = &call.context.reader;
        let found = reader.entity_at(self.vault, &self.key, self.at_height, expiry_time_ns(call));
        let (height, entity) = found.map_err(query_failure)?;
        let chain = |after| self.chain(call, after, height);
        Ok(v1::HistoricalReadResponse {
            value: entity.map(|entity| entity.value),
            block_height: height,
            block_header: Some(header_at(call, self.vault, height)?),
            merkle_proof: None,
            chain_proof: self.headers_after.map(chain).transpose()?,
        })
    }

    fn chain(&self, call: &Call, after: u64, last: u64) -> Result<v1::ChainProof, Failure> {
        check_header_range(after, last)?;
        let headers = (after..last).map(|before| header_at(call, self.vault, before + 1));
        Ok(v1::ChainProof { headers: headers.collect::<Result<_, _>>()? })
    }
}

/// Returns the height after which headers are requested, if they are. Errors on a trusted height without a chain proof.
fn headers_after(
    include_chain_proof: bool,
    trusted_height: Option<u64>,
) -> Result<Option<u64>, Failure> {
    let height = trusted_height.unwrap_or(0);
    if height > 0 && !include_chain_proof {
        return Err(Failure::field(
            "trusted_height",
            "trusted_height requires include_chain_proof",
        ));
    }
    Ok(include_chain_proof.then_some(height))
}

/// Checks that the range of headers after one height up to another is valid and not too long.
fn check_header_range(after: u64, last: u64) -> Result<(), Failure> {
    let field = "trusted_height";
    let count = last.checked_sub(after).ok_or_else(|| {
        Failure::field(
            field,
            format!("trusted_height {after} is above the height of the read, {last}"),
        )
    })?;
    let max = CHAIN_HEADERS_MAX as u64;
    if count > max {
        let (field, limit) = (field.to_owned(), "chain_headers_max");
        return Err(Failure::Limit { field, limit, actual: count, max });
    }
    Ok(())
}

fn header_at(call: &Call, vault: VaultRef, height: u64) -> Result<v1::BlockHeader, Failure> {
    let (header, _) = call.context.reader.block_header(vault, height).map_err(query_failure)?;
    Ok(wire_header(&header, &vaults::proposer_name(&call.context, &header)))
}

impl Api {
    pub(crate) async fn verified_read(
        &self,
        request: Request<v1::VerifiedReadRequest>,
    ) -> Result<Response<v1::VerifiedReadResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        let after = headers_after(message.include_chain_proof, message.trusted_height)?;
        let requested =
            HistoricalReadQuery::new(vault, message.key.clone(), message.at_height, after)?;
        let local = |_: &VaultRow, _: &v1::VerifiedReadRequest| {
            let found = blocking(usize::MAX, || requested.find(&call))?;
            Ok(v1::VerifiedReadResponse {
                value: found.value,
                block_height: found.block_height,
                block_header: found.block_header,
                merkle_proof: None,
                chain_proof: found.chain_proof,
            })
        };
        call.read(method::VERIFIED_READ, requested.target(), message, local).await
    }

    pub(crate) async fn historical_read(
        &self,
        request: Request<v1::HistoricalReadRequest>,
    ) -> Result<Response<v1::HistoricalReadResponse>, Failure> {
        let (call, message) = Call::begin(&self.slot, request)?;
        let vault = ids::vault_ref(message.namespace_id, message.vault_id)?;
        if message.at_height == 0 {
            return Err(Failure::field(
                "at_height",
                "at_height must be at least 1; the genesis block has no entities",
            ));
        }
        let after = headers_after(message.include_chain_proof, message.trusted_height)?;
        let requested =
            HistoricalReadQuery::new(vault, message.key.clone(), Some(message.at_height), after)?;
        let local = |_: &VaultRow, message: &v1::HistoricalReadRequest| {
            let found = blocking(usize::MAX, || requested.find(&call))?;
            let block_header = found.block_header.filter(|_| message.include_proof);
            Ok(v1::HistoricalReadResponse { block_header, ..found })
        };
        call.read(method::HISTORICAL_READ, requested.target(), message, local).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_range_is_bounded_and_ends_at_read_height() {
        let max = CHAIN_HEADERS_MAX as u64;
        for (after, last) in [(0, 0), (4, 4), (0, max), (5, max + 5)] {
            assert!(check_header_range(after, last).is_ok(), "{after} {last}");
        }
        let above = check_header_range(5, 4).unwrap_err();
        assert!(matches!(above, Failure::Field { field, .. } if field == "trusted_height"));
        let long = check_header_range(4, max + 5).unwrap_err();
        assert!(
            matches!(&long, Failure::Limit { limit: "chain_headers_max", actual, max: bound, .. }
                if (*actual, *bound) == (max + 1, max)),
            "{long:?}"
        );
    }
}
