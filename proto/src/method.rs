//! The method table of the protocol, and a protobuf codec with bounded memory use.
//!
//! The table records what the `.proto` files cannot express: where a method is executed, whether it is idempotent, and
//! which permission it needs. Clients use it for routing and retries, and nodes for metric labels. Everything else is
//! generated from the files (`build/`). A method without a row in the table does not compile.
//!
//! The codec limits the number of elements in a message, because two bytes on the wire can become hundreds in memory.
//! An element is anything that a message can contain in any number: an entry of a list or a map, a nested message, a
//! repeated occurrence of a field, and an unknown field. Fields with a single value are part of their message, so the
//! element count and the message length together bound the decoded size. Counting happens before decoding and does not
//! allocate. It accepts every encoding that the decoder accepts, except groups.
//!
//! The same pass finds unknown fields. Public requests with one are rejected, unlike in plain protobuf: a node that
//! skipped a newer client's expiry or condition would report success for a different write.

use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf as _, BufMut as _, Bytes};
use ledger_types::access::{AccessScope, Permission};
use ledger_types::limits::{PAGE_BYTES_MAX, REQUEST_ELEMENTS_MAX};
use prost::Message;
use thiserror::Error;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic_prost::ProstEncoder;

use crate::convert::ids::access_scope;
use crate::message_sums::FIELD_NUMBER;

/// Approximate memory that an element takes besides its bytes on the wire: its slot in a list, and the allocator's
/// overhead for its strings.
const ELEMENT_BYTES: usize = 128;
/// Maximum number of elements in a decoded response. A valid one cannot have more: a page is limited in bytes, and its
/// smallest element takes four.
const ANSWER_ELEMENTS_MAX: usize = PAGE_BYTES_MAX / 4;
/// Maximum nesting depth, including the outermost message. None of our messages is nearly as deep.
const DEPTH_MAX: usize = 32;
/// Bits of a wire type in a field's key.
const WIRE_TYPE_BITS: u32 = 3;

/// The node that executes a request. Every other node forwards it there, except for [`Destination::Receiver`].
///
/// Clients use it to choose a node. Nodes do not read it, so their handlers must be kept consistent with it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Destination {
    /// The node that received it, from its own state or its copy of the metadata.
    Receiver,
    /// Any node with a replica of the vault.
    AnyReplica,
    /// Any replica if the request's `consistency` is eventual, the leader of the vault's shard if it is linearizable.
    ByConsistency,
    /// The leader of the vault's shard, or of `_system` if the request names no vault.
    VaultLeader,
    /// The leader of `_system`.
    SystemLeader,
}

/// The side effects of a request, which determine whether it can be retried.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Changes no replicated data.
    Reads,
    /// An idempotent write: it takes effect once, however often it is sent.
    WritesOnce,
    /// A non-idempotent write: a retry would write again.
    WritesEachTime,
}

/// A method without the types of its messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rpc {
    /// Its HTTP path, `/package.Service/Method`.
    pub path: &'static str,
    /// Where its requests are executed.
    pub destination: Destination,
    /// The side effects of its requests.
    pub effect: Effect,
    /// True for client streaming.
    pub has_request_stream: bool,
    /// True for server streaming.
    pub has_answer_stream: bool,
    /// The permission that the caller needs while authorization is enabled.
    pub permission: Permission,
    /// True if requests may specify a namespace or vault, which is then the scope of the permission. Otherwise the
    /// permission is needed for the whole cluster.
    pub names_vault: bool,
}

impl Rpc {
    /// Its name, `package.Service/Method`: the value of the label `method` in metrics.
    pub fn name(&self) -> &'static str {
        self.path.trim_start_matches('/')
    }
}

/// A method of the public API with request type `Q` and response type `R`.
#[derive(Debug)]
pub struct Method<Q, R> {
    rpc: Rpc,
    types: PhantomData<fn(Q) -> R>,
}

impl<Q, R> Clone for Method<Q, R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<Q, R> Copy for Method<Q, R> {}

impl<Q: BoundedMessage, R: BoundedMessage> Method<Q, R> {
    const fn new(rpc: Rpc) -> Method<Q, R> {
        Method { rpc, types: PhantomData }
    }

    /// Its properties.
    pub fn rpc(self) -> Rpc {
        self.rpc
    }

    /// Its HTTP path, `/package.Service/Method`.
    pub fn path(self) -> &'static str {
        self.rpc.path
    }
}

/// A request with an access scope, for which its caller needs the method's permission.
pub trait ScopedRequest {
    /// Returns the request's vault, or its namespace if it has no vault.
    fn access_scope(&self) -> AccessScope;
}

/// The first message of an import.
impl ScopedRequest for crate::v1::ImportBegin {
    fn access_scope(&self) -> AccessScope {
        scope_of(self.namespace_id, Some(self.vault_id.unwrap_or_default()))
    }
}

/// Returns the scope of a request's IDs. Malformed IDs, which the handler rejects, map to the whole cluster.
fn scope_of(
    namespace: Option<crate::v1::NamespaceId>,
    vault: Option<crate::v1::VaultId>,
) -> AccessScope {
    access_scope(namespace, vault).unwrap_or(AccessScope::Cluster)
}

/// Returns the method with this HTTP path; `None` if it is unknown.
pub fn find(path: &str) -> Option<&'static Rpc> {
    ALL.binary_search_by(|rpc| rpc.path.cmp(path)).ok().map(|index| &ALL[index])
}

/// Prefix of the status message when a message has too many elements. Nothing else identifies this error: the codec
/// does not know the request.
pub const TOO_MANY_ELEMENTS: &str = "too many elements: ";

/// Prefix of the status message when a request has an unknown field. `MESSAGE.NUMBER` follows.
pub const UNKNOWN_FIELD: &str = "unknown field: ";

thread_local! {
    static DECODED_BYTES: Cell<u64> = const { Cell::new(0) };
}

static REFUSED_MESSAGES: AtomicU64 = AtomicU64::new(0);

/// Number of messages that this process rejected because they had too many elements.
pub fn refused_messages() -> u64 {
    REFUSED_MESSAGES.load(Ordering::Relaxed)
}

/// Approximate memory in bytes of all messages decoded on this thread so far. The difference between two calls is what
/// was decoded in between.
pub fn decoded_bytes() -> u64 {
    DECODED_BYTES.get()
}

/// Encodes `T` and decodes `U`.
#[derive(Debug)]
pub struct BoundedCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for BoundedCodec<T, U> {
    fn default() -> Self {
        BoundedCodec(PhantomData)
    }
}

impl<T, U> Codec for BoundedCodec<T, U>
where
    T: Message + 'static,
    U: BoundedMessage,
{
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = BoundedDecoder<U>;

    fn encoder(&mut self) -> ProstEncoder<T> {
        ProstEncoder::default()
    }

    fn decoder(&mut self) -> BoundedDecoder<U> {
        BoundedDecoder(PhantomData)
    }
}

/// Sends already encoded messages and decodes `U`, so that a retried or forwarded request is encoded only once.
#[derive(Debug)]
pub struct EncodedCodec<U>(PhantomData<U>);

impl<U> Default for EncodedCodec<U> {
    fn default() -> Self {
        EncodedCodec(PhantomData)
    }
}

impl<U: BoundedMessage> Codec for EncodedCodec<U> {
    type Encode = Bytes;
    type Decode = U;
    type Encoder = BytesEncoder;
    type Decoder = BoundedDecoder<U>;

    fn encoder(&mut self) -> BytesEncoder {
        BytesEncoder
    }

    fn decoder(&mut self) -> BoundedDecoder<U> {
        BoundedDecoder(PhantomData)
    }
}

/// Copies encoded messages.
#[derive(Debug)]
pub struct BytesEncoder;

impl Encoder for BytesEncoder {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, target: &mut EncodeBuf<'_>) -> Result<(), Status> {
        target.put(item);
        Ok(())
    }
}

/// Decodes `U`.
#[derive(Debug)]
pub struct BoundedDecoder<U>(PhantomData<U>);

impl<U: BoundedMessage> Decoder for BoundedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        let len = message.remaining();
        // The transport provides a message as one contiguous buffer.
        let scan = match scan(U::SHAPE, message.chunk(), U::ELEMENTS_MAX) {
            Ok(scan) if message.chunk().len() == len => scan,
            Err(refused @ ElementError::TooMany { .. }) => {
                REFUSED_MESSAGES.fetch_add(1, Ordering::Relaxed);
                return Err(Status::invalid_argument(format!("{TOO_MANY_ELEMENTS}{refused}")));
            }
            Ok(_) => return Err(Status::internal("the message buffer is not contiguous")),
            Err(refused) => return Err(Status::internal(refused.to_string())),
        };
        let decoded = U::decode(message).map_err(|error| Status::internal(error.to_string()))?;
        if U::REJECTS_UNKNOWN_FIELDS
            && let Some(UnknownField { message, number }) = scan.unknown
        {
            return Err(Status::invalid_argument(format!("{UNKNOWN_FIELD}{message}.{number}")));
        }
        let bytes = len + scan.elements * ELEMENT_BYTES;
        DECODED_BYTES.set(DECODED_BYTES.get().wrapping_add(bytes as u64));
        Ok(Some(decoded))
    }
}

/// The full name of a message, and its fields by number.
#[derive(Debug)]
pub struct Shape(pub(crate) &'static str, pub(crate) &'static [(u32, FieldContent)]);

/// The type of a field's content.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FieldContent {
    /// One number, string or byte sequence.
    One,
    /// A list of strings or byte sequences.
    Many,
    /// A list of variable-length numbers.
    Varints,
    /// A list of numbers with this many bytes each.
    #[allow(dead_code, reason = "no message of ours has such a list today")]
    Fixed(usize),
    /// A message, or a list or map of messages.
    Message(&'static Shape),
}

/// The shape of a Raft message in a frame. The Raft library decodes it, and none of our `.proto` files defines it.
pub static RAFT_MESSAGE: Shape = {
    use FieldContent::{Message, One, Varints};
    static ENTRY: Shape =
        Shape("Entry", &[(1, One), (2, One), (3, One), (4, One), (5, One), (6, One)]);
    static MEMBERS: Shape =
        Shape("ConfState", &[(1, Varints), (2, Varints), (3, Varints), (4, Varints), (5, One)]);
    static METADATA: Shape =
        Shape("SnapshotMetadata", &[(1, Message(&MEMBERS)), (2, One), (3, One)]);
    static SNAPSHOT: Shape = Shape("Snapshot", &[(1, One), (2, Message(&METADATA))]);
    Shape(
        "Message",
        &[
            (1, One),
            (2, One),
            (3, One),
            (4, One),
            (5, One),
            (6, One),
            (7, Message(&ENTRY)),
            (8, One),
            (9, Message(&SNAPSHOT)),
            (10, One),
            (11, One),
            (12, One),
            (13, One),
            (14, One),
            (15, One),
            (16, One),
        ],
    )
};

/// A request or response with its shape and element limit.
pub trait BoundedMessage: Message + Default + 'static {
    /// Its fields.
    const SHAPE: &'static Shape;
    /// Maximum number of elements to decode.
    const ELEMENTS_MAX: usize;
    /// True for requests of the public API. Responses and messages between nodes skip unknown fields.
    const REJECTS_UNKNOWN_FIELDS: bool;
}

/// Why a message is not decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum ElementError {
    #[error("the message has more than {max} elements")]
    TooMany { max: usize },
    /// It contains a group, which does not exist in proto3. The group and everything after it was not counted.
    #[error("the message contains an unsupported protobuf group")]
    Group,
    /// It is malformed; the decoder cannot get further than the count did.
    #[error("the message is malformed")]
    Malformed,
}

/// Counts the elements of a message, up to `max`.
///
/// # Errors
///
/// If there are more, or if the message is malformed.
pub fn count_elements(shape: &Shape, message: &[u8], max: usize) -> Result<usize, ElementError> {
    Ok(scan(shape, message, max)?.elements)
}

/// A field number that a message neither declares nor reserves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct UnknownField {
    message: &'static str,
    number: u32,
}

struct Scan {
    elements: usize,
    /// The first unknown field, at any depth.
    unknown: Option<UnknownField>,
}

fn scan(shape: &Shape, message: &[u8], max: usize) -> Result<Scan, ElementError> {
    let mut walk = Walk { left: max, max, unknown: None };
    walk.message(shape, message, DEPTH_MAX)?;
    Ok(Scan { elements: max - walk.left, unknown: walk.unknown })
}

struct Walk {
    left: usize,
    max: usize,
    unknown: Option<UnknownField>,
}

impl Walk {
    fn take(&mut self, elements: usize) -> Result<(), ElementError> {
        self.left =
            self.left.checked_sub(elements).ok_or(ElementError::TooMany { max: self.max })?;
        Ok(())
    }

    fn message(&mut self, shape: &Shape, message: &[u8], depth: usize) -> Result<(), ElementError> {
        let depth = depth.checked_sub(1).ok_or(ElementError::Malformed)?;
        let (mut rest, mut seen) = (message, 0_u64);
        while !rest.is_empty() {
            let key = u32::try_from(varint(&mut rest)?).map_err(|_| ElementError::Malformed)?;
            let (number, wire_type) = (key >> WIRE_TYPE_BITS, key & ((1 << WIRE_TYPE_BITS) - 1));
            if number == 0 {
                return Err(ElementError::Malformed);
            }
            let value = value(wire_type, &mut rest)?;
            let Some(at) = shape.1.iter().position(|(known, _)| *known == number) else {
                // A checksum is the last field of its message and takes no memory.
                if number != FIELD_NUMBER || !rest.is_empty() {
                    self.take(1)?;
                    self.unknown.get_or_insert(UnknownField { message: shape.0, number });
                }
                continue;
            };
            // The generator ensures that no message has more fields than there are bits.
            let (bit, is_sequence) = (1 << at, wire_type == 2);
            match shape.1[at].1 {
                FieldContent::One if seen & bit == 0 => seen |= bit,
                FieldContent::Message(inner) if is_sequence => {
                    self.take(1)?;
                    self.message(inner, value, depth)?;
                }
                FieldContent::Varints if is_sequence => {
                    self.take(value.iter().filter(|byte| **byte < 0x80).count())?;
                }
                FieldContent::Fixed(len) if is_sequence => self.take(value.len() / len)?,
                _ => self.take(1)?,
            }
        }
        Ok(())
    }
}

/// Takes the bytes of a field's value off `rest`, without their length prefix if there is one.
fn value<'a>(wire_type: u32, rest: &mut &'a [u8]) -> Result<&'a [u8], ElementError> {
    let len = match wire_type {
        0 => {
            let before = *rest;
            varint(rest)?;
            return Ok(&before[..before.len() - rest.len()]);
        }
        1 => 8,
        2 => usize::try_from(varint(rest)?).map_err(|_| ElementError::Malformed)?,
        3 | 4 => return Err(ElementError::Group),
        5 => 4,
        _ => return Err(ElementError::Malformed),
    };
    let (value, behind) = rest.split_at_checked(len).ok_or(ElementError::Malformed)?;
    *rest = behind;
    Ok(value)
}

/// Takes a varint off `rest`: seven bits per byte, the lowest first, the last byte below 128.
fn varint(rest: &mut &[u8]) -> Result<u64, ElementError> {
    let mut number = 0;
    for (at, byte) in rest.iter().take(10).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * at);
        if *byte < 0x80 {
            *rest = &rest[at + 1..];
            return Ok(number);
        }
    }
    Err(ElementError::Malformed)
}

macro_rules! table {
    ($($(#[$doc:meta])* $method:ident: $destination:ident, $effect:ident, $permission:ident;)*) => {
        /// Destination, effect and permission of each method, under the name of its constant.
        mod table {
            use super::{Destination, Effect, Permission};

            $($(#[$doc])* pub(super) const $method: (Destination, Effect, Permission) =
                (Destination::$destination, Effect::$effect, Permission::$permission);)*
        }
    };
}

table! {
    // WriteService
    WRITE: VaultLeader, WritesOnce, Write;
    BATCH_WRITE: VaultLeader, WritesOnce, Write;

    // ReadService
    READ: ByConsistency, Reads, Read;
    BATCH_READ: ByConsistency, Reads, Read;
    LIST_ENTITIES: ByConsistency, Reads, Read;
    LIST_RELATIONSHIPS: ByConsistency, Reads, Read;
    LIST_RESOURCES: ByConsistency, Reads, Read;
    CHECK_RELATIONSHIP: ByConsistency, Reads, Read;
    HISTORICAL_READ: AnyReplica, Reads, Read;
    VERIFIED_READ: AnyReplica, Reads, Read;
    GET_TIP: AnyReplica, Reads, Read;
    GET_BLOCK: AnyReplica, Reads, Read;
    GET_BLOCK_RANGE: AnyReplica, Reads, Read;
    WATCH_BLOCKS: AnyReplica, Reads, Read;
    GET_CLIENT_STATE: VaultLeader, Reads, Read;

    // Ledger
    VERIFIED_GET: VaultLeader, Reads, Verify;
    VERIFIED_LIST: VaultLeader, Reads, Read;
    GET_RECEIPT: VaultLeader, Reads, Read;
    GET_CHECKPOINT: VaultLeader, Reads, Verify;
    /// With both sizes given, any replica can serve it too.
    GET_CONSISTENCY_PROOF: VaultLeader, Reads, Verify;
    GET_TRUST_BUNDLE: SystemLeader, Reads, Anyone;
    WATCH_CHANGES: AnyReplica, Reads, Read;
    WRITE_STREAM: VaultLeader, WritesOnce, Write;
    IMPORT_BULK: VaultLeader, WritesOnce, Write;
    EXPORT_BULK: ByConsistency, Reads, Read;
    GET_STATUS: Receiver, Reads, AnyRole;
    GET_SERVER_INFO: Receiver, Reads, Anyone;
    RAISE_FEATURE_LEVEL: SystemLeader, WritesOnce, Maintain;
    RESTORE_VAULT: SystemLeader, WritesOnce, Administer;
    RESTORE_BLOCKS: VaultLeader, WritesOnce, Administer;

    // AdminService
    CREATE_NAMESPACE: SystemLeader, WritesEachTime, Administer;
    DELETE_NAMESPACE: SystemLeader, WritesOnce, Administer;
    GET_NAMESPACE: Receiver, Reads, AnyRole;
    LIST_NAMESPACES: Receiver, Reads, AnyRoleInScope;
    CREATE_VAULT: SystemLeader, WritesEachTime, Administer;
    DELETE_VAULT: SystemLeader, WritesOnce, Administer;
    GET_VAULT: AnyReplica, Reads, AnyRoleInScope;
    LIST_VAULTS: Receiver, Reads, AnyRoleInScope;
    CHECK_INTEGRITY: AnyReplica, Reads, Maintain;
    RECOVER_VAULT: Receiver, Reads, Maintain;
    /// Writes only a local file, which is safe to repeat.
    CREATE_SNAPSHOT: AnyReplica, Reads, Maintain;
    FORCE_GC: VaultLeader, WritesOnce, Maintain;
    GET_CLUSTER_INFO: Receiver, Reads, AnyRole;
    GET_NODE_INFO: Receiver, Reads, AnyRole;

    // OrganizationService, VaultService
    CREATE_ORGANIZATION: SystemLeader, WritesEachTime, Administer;
    GET_ORGANIZATION: Receiver, Reads, AnyRole;
    LIST_ORGANIZATIONS: Receiver, Reads, AnyRoleInScope;
    DELETE_ORGANIZATION: SystemLeader, WritesOnce, Administer;
    /// A retry could undo a later change.
    UPDATE_ORGANIZATION: SystemLeader, WritesEachTime, Administer;
    VAULT_SERVICE_CREATE_VAULT: SystemLeader, WritesEachTime, Administer;
    VAULT_SERVICE_DELETE_VAULT: SystemLeader, WritesOnce, Administer;
    VAULT_SERVICE_GET_VAULT: AnyReplica, Reads, AnyRoleInScope;
    VAULT_SERVICE_LIST_VAULTS: Receiver, Reads, AnyRoleInScope;
    /// A retry could undo a later change.
    UPDATE_VAULT: VaultLeader, WritesEachTime, Administer;

    // SystemDiscoveryService, HealthService
    GET_PEERS: Receiver, Reads, AnyRole;
    GET_SYSTEM_STATE: Receiver, Reads, Inspect;
    RESOLVE_REGION_LEADER: Receiver, Reads, AnyRole;
    WATCH_LEADER: AnyReplica, Reads, AnyRole;
    CHECK: Receiver, Reads, Anyone;

    // NodeService
    GET_LOG_LINES: Receiver, Reads, Inspect;
    GET_DIAGNOSTICS: Receiver, Reads, Inspect;
    STEP_DOWN: Receiver, Reads, Maintain;
    // OperatorService
    LIST_NODES: SystemLeader, Reads, Inspect;
    DRAIN_NODES: SystemLeader, WritesOnce, Maintain;
    DECOMMISSION_NODES: SystemLeader, WritesOnce, Maintain;
    LIST_SHARDS: SystemLeader, Reads, Inspect;
    ADD_SHARDS: SystemLeader, WritesEachTime, Maintain;
    SET_REPLICATION_FACTOR: SystemLeader, WritesOnce, Maintain;
    RECOVER_QUORUM: SystemLeader, WritesOnce, Administer;
    RECOVER_DIRECTORY: Receiver, WritesOnce, Administer;
    // VaultMoveService
    MOVE_VAULTS: SystemLeader, WritesOnce, Maintain;
    LIST_SHARD_VAULTS: SystemLeader, Reads, Inspect;
    CREATE_SIBLING_SHARD: SystemLeader, WritesOnce, Maintain;
    REMOVE_SHARD: SystemLeader, WritesOnce, Maintain;

    // AccessService
    GET_CALLER: Receiver, Reads, Anyone;
    LIST_GRANTS: Receiver, Reads, Inspect;
    SET_GRANT: SystemLeader, WritesOnce, Administer;
    REMOVE_GRANT: SystemLeader, WritesOnce, Administer;
    SET_ACCESS_MODE: SystemLeader, WritesOnce, Administer;

    // Not offered: the cluster provides these functions in other ways.
    JOIN_CLUSTER: Receiver, Reads, Anyone;
    LEAVE_CLUSTER: Receiver, Reads, Anyone;
    SIMULATE_DIVERGENCE: Receiver, Reads, Anyone;
    ANNOUNCE_PEER: Receiver, Reads, Anyone;

    /// All methods of `ledger.internal.v1`. The calling node authenticates itself, chooses the receiver and decides
    /// whether to retry.
    BETWEEN_NODES: Receiver, WritesEachTime, Member;
}

// Shapes, and the element limit of each decoded message.
include!(concat!(env!("OUT_DIR"), "/shapes.rs"));
// A constant for each method, and all of them.
include!(concat!(env!("OUT_DIR"), "/methods.rs"));

#[cfg(test)]
mod tests;
