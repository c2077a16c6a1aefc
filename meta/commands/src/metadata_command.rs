//! The trait that every metadata command implements, and shared validation helpers.
//!
//! This is the interface between [`super::SystemCommand`] and the individual commands.

use std::ops::RangeInclusive;

use ledger_proof::encoding::{DecodeError, Reader, Writer};
use ledger_types::InvalidInput;
use ledger_types::access::IDENTITY_BYTES_MAX;
use thiserror::Error;

use crate::draft::Draft;
use crate::feature_level::FEATURE_LEVEL_MIN;
use crate::result::{PlanError, SystemResult};

/// The result of planning a command. A rejection discards the command's operations.
pub(crate) type Reply = Result<SystemResult, PlanError>;

/// A kind of metadata command.
pub(crate) trait MetadataCommand: Sized {
    /// The lowest cluster feature level at which the command may be proposed. A new command uses the level introduced
    /// with it.
    const FIRST_LEVEL: u16 = FEATURE_LEVEL_MIN;
    /// The command adds non-essential persistent data, and therefore needs free disk space on the voters.
    const ADDS_DATA: bool = false;
    /// The command is rejected until the cluster is bootstrapped.
    const NEEDS_CLUSTER: bool = true;

    /// Validates the fields. Called before encoding and after decoding, so that no log contains an invalid command.
    fn check(&self) -> Result<(), InvalidCommand> {
        Ok(())
    }

    /// Writes the fields. Where they simply follow each other, [`ledger_proof::fields!`] defines this and `read`.
    fn write(&self, out: &mut Writer<'_>);

    /// Reads the fields. Must error on a length or count over its limit before it allocates.
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;

    /// Records the command's changes in the draft.
    fn plan(&self, draft: &mut Draft<'_>) -> Reply;
}

/// Why a command is rejected before it is encoded.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[allow(missing_docs, reason = "the error messages document the fields")]
pub enum InvalidCommand {
    /// A string is invalid.
    #[error(transparent)]
    Text(#[from] InvalidInput),
    #[error("{field} must be from {min} to {max}")]
    OutOfRange { field: &'static str, min: u64, max: u64 },
    #[error("initial members must have distinct stores and keys, and be sorted by name")]
    InitialMembers,
    #[error("vaults must be in strictly ascending order")]
    VaultOrder,
    #[error(
        "identity must be plaintext, or cert: and the name in a certificate, of at most {IDENTITY_BYTES_MAX} bytes"
    )]
    Identity,
}

/// Fails unless a number is in its range.
pub(crate) fn check_range(
    field: &'static str,
    number: u64,
    range: RangeInclusive<u64>,
) -> Result<(), InvalidCommand> {
    if range.contains(&number) {
        return Ok(());
    }
    let (min, max) = range.into_inner();
    Err(InvalidCommand::OutOfRange { field, min, max })
}

/// Reads a list prefixed with a `u16` count. `limits` are as for [`Reader::list`].
pub(crate) fn read_list<'a, T>(
    reader: &mut Reader<'a>,
    field: &'static str,
    limits: (usize, usize),
    read: impl FnMut(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    let count = usize::from(reader.u16(field)?);
    reader.list(field, count, limits, read)
}

/// The error of decoding a command with an invalid field.
impl From<InvalidCommand> for DecodeError {
    fn from(error: InvalidCommand) -> DecodeError {
        let field = match error {
            InvalidCommand::Text(
                InvalidInput::Empty { field }
                | InvalidInput::TooLong { field, .. }
                | InvalidInput::Nul { field, .. }
                | InvalidInput::BadName { field },
            )
            | InvalidCommand::OutOfRange { field, .. } => field,
            InvalidCommand::InitialMembers => "initial members",
            InvalidCommand::VaultOrder => "vaults",
            InvalidCommand::Identity => "identity",
        };
        DecodeError::Invalid { field, rule: "fails validation" }
    }
}
