//! Self-contained proof files: a response, preceded by the `_system` reads that establish its trusted signers. Given a
//! trust bundle, a file can be verified offline.
//!
//! A read of the newest state: `"saved-proof/v1\0\0" ‖ u8 steps ‖ each: step`. Steps before the last are reads of
//! `_system`: the vault's entity, its shard's, its voters'. A read of `_system` itself is a single step. Everything
//! else: `"saved-proof/v2\0\0" ‖ u8 steps of _system ‖ each: step ‖ u8 kind ‖
//! response`, see [`Subject`]. Step: `namespace u64 ‖ vault u64 ‖ u16 keys ‖ each u16 len ‖ key ‖ u32 len ‖ verified
//! read`.

use ledger_types::limits::{KEYS_PER_READ_MAX, STATE_KEY_BYTES_MAX};
use ledger_types::{StateKey, TxId, VaultRef};
use thiserror::Error;

use crate::block_proof::{ReadHeight, Trust, VerifiedBlock, VerifyError};
use crate::checkpoint::Origin;
use crate::encoding::{DecodeError, Reader, Writer};
use crate::query::Query;
use crate::receipt::{Receipt, ReceiptRequest, TransactionChoice, VerifiedReceipt};
use crate::trust::{TimeRule, TrustBundle};
use crate::verified_list::{ListPage, ListReadRequest, VerifiedItem, VerifiedList};
use crate::verified_read::{ReadRequest, VerifiedRead, VerifiedReadResult};
use crate::voter_search::{VoterSearch, log_origin};

/// Magic bytes of a v1 proof file, which contains a read of the latest state.
const MAGIC: [u8; 16] = *b"saved-proof/v1\0\0";
/// Magic bytes of a v2 proof file, which contains a receipt, a historical read or a list.
const MAGIC_2: [u8; 16] = *b"saved-proof/v2\0\0";
/// Maximum steps in a proof: the vault entity, the shard entity, the voter entities, and the read itself.
const STEPS_MAX: usize = 4;
/// Smallest size of a step in bytes.
const STEP_BYTES_MIN: usize = 22;
/// Largest size of a read in a step, and of a page, in bytes.
const READ_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Largest receipt in bytes: the largest transaction plus overhead.
const RECEIPT_BYTES_MAX: usize = 17 * 1024 * 1024;
/// Maximum pages of a list in a file.
const PAGES_MAX: usize = 65_536;
/// Smallest size of a page in bytes: its length prefix.
const PAGE_BYTES_MIN: usize = 4;

/// The kinds of response in a v2 file.
const KIND_RECEIPT: u8 = 1;
const KIND_AT_HEIGHT: u8 = 2;
const KIND_LIST: u8 = 3;
/// How a receipt's transaction was identified.
const BY_ID: u8 = 1;
const BY_INDEX: u8 = 2;

/// Why a saved proof is invalid, or why the `_system` entities do not identify the voters.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum SavedProofError {
    /// A proof, a signature or a trust rule is invalid.
    #[error(transparent)]
    Rejected(#[from] VerifyError),
    #[error("invalid metadata entity {key}: {what}")]
    Directory { key: String, what: String },
    #[error("malformed saved proof: {0}")]
    Malformed(#[from] DecodeError),
    #[error("the saved proof is incomplete: {0}")]
    Incomplete(&'static str),
}

/// One verified read: the request and the response. Without keys, it proves only the vault's newest block.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct Step {
    pub vault: VaultRef,
    pub keys: Vec<StateKey>,
    pub read: VerifiedRead,
}

/// A receipt: the request and the response.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct ReceiptStep {
    pub vault: VaultRef,
    /// Height of the transaction's block.
    pub height: u64,
    pub transaction: TransactionChoice,
    pub receipt: Receipt,
}

/// A list: the request and all pages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListStep {
    /// Vault that was listed.
    pub vault: VaultRef,
    /// The requested height; `None` for the newest state.
    pub at_height: Option<u64>,
    /// The common prefix of all state keys of the list.
    pub prefix: Vec<u8>,
    /// The first page, with its block proof.
    pub first: VerifiedList,
    /// The pages after the first.
    pub pages: Vec<ListPage>,
}

/// The request and response that a saved proof file proves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Subject {
    /// A read of keys in the latest state, stored as the last step of a v1 file.
    Latest(Step),
    /// Kind 1: `namespace u64 ‖ vault u64 ‖ height u64 ‖ (0x01 ‖ 16 bytes id, or 0x02 ‖ u32 index) ‖ u32 len
    /// ‖ receipt`.
    Receipt(ReceiptStep),
    /// Kind 2: `height u64 ‖ step`.
    AtHeight(u64, Step),
    /// Kind 3: `namespace u64 ‖ vault u64 ‖ flag, if 1: height u64 ‖ u16 len ‖ prefix ‖ u32 len ‖ first page
    /// ‖ u32 pages ‖ each u32 len ‖ page`.
    List(ListStep),
}

/// A response with everything needed to verify it offline.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SavedProof {
    /// The reads of `_system`; empty if the subject is `_system` itself.
    directory: Vec<Step>,
    subject: Subject,
}

/// The verified content of a saved proof.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub enum VerifiedProof {
    Values(VerifiedValues),
    Transaction(Box<VerifiedTransaction>),
    List(VerifiedItems),
}

/// Values of keys, present or absent.
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub struct VerifiedValues {
    pub vault: VaultRef,
    pub keys: Vec<StateKey>,
    /// The requested height; `None` for the newest state.
    pub at_height: Option<u64>,
    pub proved: VerifiedReadResult,
}

/// A transaction of a block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedTransaction {
    /// Vault that contains the transaction.
    pub vault: VaultRef,
    /// The transaction's index in its block, from 0.
    pub index: u32,
    /// The block, and the transaction with its outcomes.
    pub proved: VerifiedReceipt,
}

/// All items of a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedItems {
    /// Vault that was listed.
    pub vault: VaultRef,
    /// The requested height; `None` for the newest state.
    pub at_height: Option<u64>,
    /// The common prefix of all state keys of the list.
    pub prefix: Vec<u8>,
    /// The block at which the list was read.
    pub block: VerifiedBlock,
    /// The items in key order, without those that have expired.
    pub items: Vec<VerifiedItem>,
}

impl VerifiedValues {
    /// Returns the query that these values are the result of.
    pub fn query(&self) -> Query {
        Query::Keys(self.keys.clone())
    }
}

impl VerifiedTransaction {
    /// Returns the query that this transaction is the result of.
    pub fn query(&self) -> Query {
        Query::Transaction { height: self.proved.block.header.height, index: self.index }
    }
}

impl VerifiedItems {
    /// Returns the query that these items are the result of.
    pub fn query(&self) -> Query {
        Query::List(self.prefix.clone())
    }
}

impl VerifiedProof {
    /// The query whose result was proved. The file determines the query, so the caller must compare it with the
    /// intended one or display it with the result.
    pub fn query(&self) -> Query {
        match self {
            VerifiedProof::Values(values) => values.query(),
            VerifiedProof::Transaction(transaction) => transaction.query(),
            VerifiedProof::List(list) => list.query(),
        }
    }

    /// Returns the block that the result was proved against. Its header contains the vault and the block time.
    pub fn block(&self) -> &VerifiedBlock {
        match self {
            VerifiedProof::Values(values) => &values.proved.block,
            VerifiedProof::Transaction(transaction) => &transaction.proved.block,
            VerifiedProof::List(list) => &list.block,
        }
    }

    /// The values, if the proof is about keys.
    pub fn into_values(self) -> Option<VerifiedValues> {
        match self {
            VerifiedProof::Values(values) => Some(values),
            _ => None,
        }
    }
}

impl SavedProof {
    /// Builds a proof file. Consistency proofs are omitted, because an offline verifier does not have the earlier
    /// checkpoints.
    pub fn new(mut directory: Vec<Step>, mut subject: Subject) -> SavedProof {
        for step in &mut directory {
            step.read.block.consistency = None;
        }
        match &mut subject {
            Subject::Latest(step) | Subject::AtHeight(_, step) => {
                step.read.block.consistency = None;
            }
            Subject::Receipt(step) => step.receipt.block.consistency = None,
            Subject::List(step) => step.first.block.consistency = None,
        }
        SavedProof { directory, subject }
    }

    /// Verifies everything. With [`TimeRule::Any`] the proof may be old; its content was true when it was signed.
    pub fn verify(
        &self,
        bundle: &TrustBundle,
        times: TimeRule,
    ) -> Result<VerifiedProof, SavedProofError> {
        let vault = self.subject.vault();
        let system = [bundle.system_voters()];
        let system_log = log_origin(bundle, VaultRef::SYSTEM, bundle.system_log_epoch);
        let trust = Trust { bundle, voters: &system, times, memory: None };
        let mut search = VoterSearch::new(bundle, vault);
        for step in &self.directory {
            if step.vault != VaultRef::SYSTEM || step.keys != search.keys() {
                let what = "a metadata step does not read the expected keys";
                return Err(SavedProofError::Incomplete(what));
            }
            let reply = step.check(&system_log, LATEST, &trust)?;
            let next = search.accept(&reply.values)?;
            search = next.ok_or(SavedProofError::Incomplete("the vault is proved absent"))?;
        }
        let VoterSearch::Found { log_epoch, voters } = search else {
            return Err(SavedProofError::Incomplete("wrong number of metadata steps"));
        };
        let origin = log_origin(bundle, vault, log_epoch);
        self.subject.check(&origin, &Trust { bundle, voters: &voters, times, memory: None })
    }

    /// Encodes the proof as a file.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::new(&mut bytes);
        let is_latest = matches!(self.subject, Subject::Latest(_));
        writer.raw(if is_latest { &MAGIC } else { &MAGIC_2 });
        let steps = self.directory.len() + usize::from(is_latest);
        writer.u8(u8::try_from(steps).expect("proofs have few steps"));
        for step in &self.directory {
            step.write(&mut writer);
        }
        self.subject.write(&mut writer);
        bytes
    }

    /// Parses a file. Only [`SavedProof::verify`] checks its content.
    pub fn decode(bytes: &[u8]) -> Result<SavedProof, SavedProofError> {
        decode(bytes)?.ok_or(SavedProofError::Incomplete("it has no steps"))
    }
}

/// Selects the latest block, without a minimum height.
const LATEST: ReadHeight = ReadHeight::Latest { min_height: 0 };

fn read_at(at_height: Option<u64>) -> ReadHeight {
    at_height.map_or(LATEST, ReadHeight::Height)
}

impl Subject {
    fn vault(&self) -> VaultRef {
        match self {
            Subject::Latest(step) | Subject::AtHeight(_, step) => step.vault,
            Subject::Receipt(step) => step.vault,
            Subject::List(step) => step.vault,
        }
    }

    fn check(&self, origin: &Origin, trust: &Trust<'_>) -> Result<VerifiedProof, SavedProofError> {
        let values = |step: &Step, at_height| {
            let proved = step.check(origin, read_at(at_height), trust)?;
            let (vault, keys) = (step.vault, step.keys.clone());
            Ok(VerifiedProof::Values(VerifiedValues { vault, keys, at_height, proved }))
        };
        match self {
            Subject::Latest(step) => values(step, None),
            Subject::AtHeight(height, step) => values(step, Some(*height)),
            Subject::Receipt(step) => {
                let ReceiptStep { vault, height, transaction, ref receipt } = *step;
                let request = ReceiptRequest { origin, height, transaction };
                let proved = receipt.verify(&request, trust, None)?;
                let checked = VerifiedTransaction { vault, index: receipt.index, proved };
                Ok(VerifiedProof::Transaction(Box::new(checked)))
            }
            Subject::List(step) => step.check(origin, trust).map(VerifiedProof::List),
        }
    }

    fn write(&self, writer: &mut Writer<'_>) {
        match self {
            Subject::Latest(step) => step.write(writer),
            Subject::Receipt(step) => {
                writer.u8(KIND_RECEIPT);
                writer.raw(&step.vault.to_bytes());
                writer.u64(step.height);
                match step.transaction {
                    TransactionChoice::Id(tx_id) => {
                        writer.u8(BY_ID);
                        writer.raw(&tx_id.0);
                    }
                    TransactionChoice::Index(index) => {
                        writer.u8(BY_INDEX);
                        writer.u32(index);
                    }
                }
                writer.bytes_u32(&step.receipt.encode());
            }
            Subject::AtHeight(height, step) => {
                writer.u8(KIND_AT_HEIGHT);
                writer.u64(*height);
                step.write(writer);
            }
            Subject::List(step) => {
                writer.u8(KIND_LIST);
                step.write(writer);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Subject, DecodeError> {
        let field = "kind of proof";
        match reader.u8(field)? {
            KIND_RECEIPT => ReceiptStep::read(reader).map(Subject::Receipt),
            KIND_AT_HEIGHT => {
                let height = reader.u64("height")?;
                Ok(Subject::AtHeight(height, Step::read(reader)?))
            }
            KIND_LIST => ListStep::read(reader).map(Subject::List),
            kind => Err(DecodeError::unknown(field, kind)),
        }
    }
}

impl Step {
    fn check(
        &self,
        origin: &Origin,
        at: ReadHeight,
        trust: &Trust<'_>,
    ) -> Result<VerifiedReadResult, VerifyError> {
        self.read.verify(&ReadRequest { origin, at, keys: &self.keys }, trust, None)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.raw(&self.vault.to_bytes());
        writer.u16(u16::try_from(self.keys.len()).expect("reads are bounded"));
        for key in &self.keys {
            writer.bytes_u16(key.as_bytes());
        }
        writer.bytes_u32(&self.read.encode());
    }

    fn read(reader: &mut Reader<'_>) -> Result<Step, DecodeError> {
        let vault = read_vault(reader)?;
        let count = usize::from(reader.u16("keys")?);
        let keys = reader.list("keys", count, (KEYS_PER_READ_MAX, 2), |reader| {
            let key = StateKey::from_bytes(reader.bytes_u16("key", STATE_KEY_BYTES_MAX)?);
            key.ok_or(DecodeError::invalid("key", "is not a valid state key"))
        })?;
        let read = VerifiedRead::decode(reader.bytes_u32("verified read", READ_BYTES_MAX)?)?;
        Ok(Step { vault, keys, read })
    }
}

impl ReceiptStep {
    fn read(reader: &mut Reader<'_>) -> Result<ReceiptStep, DecodeError> {
        let vault = read_vault(reader)?;
        let height = reader.u64("height")?;
        let field = "choice of the transaction";
        let transaction = match reader.u8(field)? {
            BY_ID => TransactionChoice::Id(TxId(reader.array("transaction id")?)),
            BY_INDEX => TransactionChoice::Index(reader.u32("transaction index")?),
            value => return Err(DecodeError::unknown(field, value)),
        };
        let receipt = Receipt::decode(reader.bytes_u32("receipt", RECEIPT_BYTES_MAX)?)?;
        Ok(ReceiptStep { vault, height, transaction, receipt })
    }
}

impl ListStep {
    fn check(&self, origin: &Origin, trust: &Trust<'_>) -> Result<VerifiedItems, SavedProofError> {
        let at = read_at(self.at_height);
        let probe = ListReadRequest { origin, at, prefix: &self.prefix };
        let (mut progress, mut items) = self.first.verify(&probe, trust, None)?;
        for page in &self.pages {
            items.append(&mut progress.accept(page)?);
        }
        if !progress.is_complete() {
            return Err(SavedProofError::Incomplete("pages of the list are missing"));
        }
        let (vault, at_height, prefix) = (self.vault, self.at_height, self.prefix.clone());
        let block = progress.block().clone();
        Ok(VerifiedItems { vault, at_height, prefix, block, items })
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.raw(&self.vault.to_bytes());
        writer.flag(self.at_height.is_some());
        if let Some(height) = self.at_height {
            writer.u64(height);
        }
        writer.bytes_u16(&self.prefix);
        writer.bytes_u32(&self.first.encode());
        writer.u32(u32::try_from(self.pages.len()).expect("a list in memory has few pages"));
        for page in &self.pages {
            writer.bytes_u32(&page.encode());
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<ListStep, DecodeError> {
        let vault = read_vault(reader)?;
        let at_height = match reader.flag("height")? {
            false => None,
            true => Some(reader.u64("height")?),
        };
        let prefix = reader.bytes_u16("prefix", STATE_KEY_BYTES_MAX)?.to_vec();
        let first = VerifiedList::decode(reader.bytes_u32("first page", READ_BYTES_MAX)?)?;
        let count = usize::try_from(reader.u32("pages")?).unwrap_or(usize::MAX);
        let pages = reader.list("pages", count, (PAGES_MAX, PAGE_BYTES_MIN), |reader| {
            ListPage::decode(reader.bytes_u32("page", READ_BYTES_MAX)?)
        })?;
        Ok(ListStep { vault, at_height, prefix, first, pages })
    }
}

fn read_vault(reader: &mut Reader<'_>) -> Result<VaultRef, DecodeError> {
    Ok(VaultRef::new(reader.u64("namespace")?, reader.u64("vault")?))
}

/// Parses a v1 or v2 file; `None` for a v1 file without steps.
fn decode(bytes: &[u8]) -> Result<Option<SavedProof>, DecodeError> {
    let mut reader = Reader::new(bytes);
    let magic = reader.array::<16>("proof magic")?;
    if magic != MAGIC && magic != MAGIC_2 {
        let rule = "is neither saved-proof/v1 nor saved-proof/v2";
        return Err(DecodeError::invalid("proof magic", rule));
    }
    let is_latest = magic == MAGIC;
    let steps_max = STEPS_MAX - usize::from(!is_latest);
    let count = usize::from(reader.u8("steps")?);
    let mut directory = reader.list("steps", count, (steps_max, STEP_BYTES_MIN), Step::read)?;
    let subject = match is_latest {
        true => directory.pop().map(Subject::Latest),
        false => Some(Subject::read(&mut reader)?),
    };
    reader.finish()?;
    Ok(subject.map(|subject| SavedProof { directory, subject }))
}
