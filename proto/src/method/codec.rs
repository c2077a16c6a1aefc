//! A protobuf codec with bounded memory use, shared by all methods.
//!
//! The decoder [counts a message's elements](super::elements) before it decodes them, and rejects a message with too
//! many. It also rejects public requests with unknown fields, unlike plain protobuf: a node that skipped a newer
//! client's expiry or condition would report success for a different write.

use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic_prost::ProstEncoder;

use super::elements::{BoundedMessage, ElementError, UnknownField, scan};

/// Approximate memory that an element takes besides its bytes on the wire: its slot in a list, and the allocator's
/// overhead for its strings.
const ELEMENT_BYTES: usize = 128;
/// Prefix of the status message when a message has too many elements. Nothing else identifies this error: the codec
/// does not know the request.
pub const TOO_MANY_ELEMENTS: &str = "too many elements: ";
/// Prefix of the status message when a request has an unknown field. `MESSAGE.NUMBER` follows.
pub const UNKNOWN_FIELD: &str = "unknown field: ";

thread_local! {
    static DECODED_BYTES: Cell<u64> = const { Cell::new(0) };
}

static REJECTED_MESSAGES: AtomicU64 = AtomicU64::new(0);

/// Number of messages that this process rejected because they had too many elements.
pub fn rejected_messages() -> u64 {
    REJECTED_MESSAGES.load(Ordering::Relaxed)
}

/// Approximate memory in bytes of all messages decoded on this thread so far. The difference between two calls is what
/// was decoded in between.
pub fn decoded_bytes() -> u64 {
    DECODED_BYTES.get()
}

/// A tonic codec that encodes `T`, and decodes `U` within its element limit.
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

/// An encoder that copies already encoded messages unchanged.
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

/// A decoder that enforces the element limit of `U` before decoding it.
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
            Err(rejected @ ElementError::TooMany { .. }) => {
                REJECTED_MESSAGES.fetch_add(1, Ordering::Relaxed);
                return Err(Status::invalid_argument(format!("{TOO_MANY_ELEMENTS}{rejected}")));
            }
            Ok(_) => return Err(Status::internal("the message buffer is not contiguous")),
            Err(rejected) => return Err(Status::internal(rejected.to_string())),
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
