//! Conversions between wire messages and domain types, one file per area.
//!
//! Conversions perform all stateless request validation: presence, sign, length, count and valid characters. They never
//! read state and never create a gRPC status, because the node maps errors to statuses in one place.

pub mod block;
pub mod changes;
pub mod cosigning;
mod error;
pub mod ids;
pub mod imports;
pub mod limits;
pub mod lists;
pub mod organizations;
pub mod peers;
pub mod reads;
pub mod snapshots;
pub mod times;
pub mod writes;

pub use error::ConvertError;
pub use reads::Consistency;
