//! Paginated verified lists.
//!
//! Items are returned only after their page is verified, and a list is complete only after its last page is verified.

use std::sync::Arc;

use ledger_proof::saved_proof::{ListStep, SavedProof, Subject};
use ledger_proof::{
    ListPage, ListProgress, ListReadRequest, Origin, Query, Trust, VerifiedBlock,
    VerifiedCheckpoint, VerifiedItem, VerifiedList, VerifyError,
};
use ledger_proto::convert::lists::ListSelector;
use ledger_proto::{method, v1};
use ledger_types::VaultRef;

use super::Client;
use crate::error::{ClientError, VerificationError};
use crate::transport::Transport;
use crate::verifier::VaultTrust;
use crate::verifier::proof_request::{ProofRequest, ProvedResponse, VerifiedOptions, wire_height};
use crate::wire::{wire_consistency, wire_vault};

/// Page size when a whole list is fetched.
const PAGE_ITEMS: u32 = 1_000;

/// A paginated list whose pages are each verified. All pages are read at the block of the first page.
#[derive(Debug)]
pub struct VerifiedPages {
    client: Client,
    vault: VaultRef,
    request: v1::VerifiedListRequest,
    list: ListSelector,
    options: VerifiedOptions,
    /// Whether to keep the encoded pages for a saved proof.
    keeps_pages: bool,
    /// Pagination state; `None` before the first page.
    begun: Option<Box<OpenList>>,
}

/// Pagination and verification state of a list after its first page.
#[derive(Debug)]
struct OpenList {
    progress: ListProgress,
    voters: Arc<VaultTrust>,
    step: ListStep,
}

/// A complete, verified list.
#[derive(Debug)]
pub struct CompleteList {
    /// The query whose result was verified.
    pub query: Query,
    /// Unexpired items of the list, in key order.
    pub items: Vec<VerifiedItem>,
    /// The block at which the list was read.
    pub block: VerifiedBlock,
    /// The list with everything needed to verify it offline.
    pub saved_proof: SavedProof,
}

/// A request for a list's first page.
struct FirstPage<'a> {
    request: &'a v1::VerifiedListRequest,
    prefix: Vec<u8>,
    options: VerifiedOptions,
}

impl ProofRequest for FirstPage<'_> {
    type Proof = v1::VerifiedListResponse;
    type Reply = (VerifiedList, ListProgress, Vec<VerifiedItem>);

    async fn fetch(
        &self,
        transport: &Transport,
        vault: VaultRef,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<v1::VerifiedListResponse, ClientError> {
        let (min_height, _) = wire_height(self.options.read_at(known));
        let known_size = known.map(|known| known.size);
        let request = v1::VerifiedListRequest { min_height, known_size, ..self.request.clone() };
        transport.call(method::VERIFIED_LIST, Some(vault), &request).await
    }

    fn check(
        &self,
        proof: &v1::VerifiedListResponse,
        origin: &Origin,
        trust: &Trust<'_>,
        known: Option<&VerifiedCheckpoint>,
    ) -> Result<ProvedResponse<Self::Reply>, VerifyError> {
        let list = VerifiedList::decode(&proof.package)?;
        let at = self.options.read_at(known);
        let probe = ListReadRequest { origin, at, prefix: &self.prefix };
        let (progress, items) = list.verify(&probe, trust, known)?;
        let checkpoint = progress.block().checkpoint.clone();
        Ok(ProvedResponse { reply: (list, progress, items), checkpoint })
    }
}

impl Client {
    /// Lists the keys under a prefix, with a completeness proof. `page_items` is the page size; 0 selects the server's
    /// default. The completeness proof assumes that at least one of the counted signers computed the state root
    /// honestly.
    pub fn verified_list(
        &self,
        vault: VaultRef,
        list: ListSelector,
        page_items: u32,
        options: VerifiedOptions,
    ) -> Result<VerifiedPages, ClientError> {
        options.check()?;
        list.check().map_err(|error| ClientError::Config(error.to_string()))?;
        let (namespace_id, vault_id) = wire_vault(vault)?;
        let request = v1::VerifiedListRequest {
            namespace_id,
            vault_id,
            list: Some(list.clone().into()),
            // The page tokens are bound to this height, so later pages must send it, too.
            at_height: options.at_height,
            limit: page_items,
            consistency: wire_consistency(options.consistency),
            ..v1::VerifiedListRequest::default()
        };
        let client = self.clone();
        let (keeps_pages, begun) = (false, None);
        Ok(VerifiedPages { client, vault, request, list, options, keeps_pages, begun })
    }

    /// Fetches a complete list with a proof that can be saved. Fails if it has more than `items_max` items.
    pub async fn whole_verified_list(
        &self,
        vault: VaultRef,
        list: ListSelector,
        items_max: usize,
        options: VerifiedOptions,
    ) -> Result<CompleteList, ClientError> {
        let mut pages = self.verified_list(vault, list, PAGE_ITEMS, options)?;
        pages.keeps_pages = true;
        let mut items = Vec::new();
        while let Some(mut page) = pages.next_page().await? {
            items.append(&mut page);
            if items.len() > items_max {
                return Err(ClientError::ListTooLong { max: items_max });
            }
        }
        let query = pages.query();
        let begun = pages.begun.expect("the first page was fetched above");
        let OpenList { progress, voters, step } = *begun;
        let block = progress.block().clone();
        let saved_proof = SavedProof::new(voters.steps.clone(), Subject::List(step));
        Ok(CompleteList { query, items, block, saved_proof })
    }
}

impl VerifiedPages {
    /// The next page's items in key order, without those that have expired; `None` after the last page. A page may be
    /// empty. After an error the same page can be requested again.
    pub async fn next_page(&mut self) -> Result<Option<Vec<VerifiedItem>>, ClientError> {
        let Some(begun) = &mut self.begun else { return self.first_page().await.map(Some) };
        if begun.progress.is_complete() {
            return Ok(None);
        }
        if self.request.page_token.is_empty() {
            return Err(ClientError::Malformed("next_page_token"));
        }
        let (method, vault) = (method::VERIFIED_LIST, Some(self.vault));
        let reply = self.client.transport.call(method, vault, &self.request).await?;
        let rejected = |error| VerificationError::Rejected(error);
        let page = ListPage::decode(&reply.package)
            .map_err(|error| rejected(VerifyError::Malformed(error)))?;
        let items = begun.progress.accept(&page).map_err(rejected)?;
        if self.keeps_pages {
            begun.step.pages.push(page);
        }
        self.request.page_token = reply.next_page_token;
        Ok(Some(items))
    }

    async fn first_page(&mut self) -> Result<Vec<VerifiedItem>, ClientError> {
        let (prefix, options) = (self.list.prefix(), self.options);
        let probe = FirstPage { request: &self.request, prefix, options };
        let Client { transport, verifier, .. } = &self.client;
        let (checked, voters) = verifier.prove(transport, self.vault, &probe).await?;
        let (first, progress, items) = checked.reply;
        let (vault, at_height) = (self.vault, self.options.at_height);
        let prefix = self.list.prefix();
        let step = ListStep { vault, at_height, prefix, first, pages: Vec::new() };
        self.begun = Some(Box::new(OpenList { progress, voters, step }));
        self.request.page_token = checked.proof.next_page_token;
        Ok(items)
    }

    /// Returns the query that this list is the result of.
    pub fn query(&self) -> Query {
        Query::List(self.list.prefix())
    }

    /// The block at which all pages are read; `None` before the first page.
    pub fn block(&self) -> Option<&VerifiedBlock> {
        self.begun.as_ref().map(|begun| begun.progress.block())
    }

    /// True once the last page was verified: only then is the list known to be complete.
    pub fn is_complete(&self) -> bool {
        self.begun.as_ref().is_some_and(|begun| begun.progress.is_complete())
    }
}
