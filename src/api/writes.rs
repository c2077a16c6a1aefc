//! Methods that change a vault: `Write`, `BatchWrite`, `WriteStream` and `ImportBulk`.

pub(crate) mod import;
pub(crate) mod write;
pub(crate) mod write_stream;
