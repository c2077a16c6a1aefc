//! Values that are encoded as the sequence of their fields.
//!
//! These encodings are stored and signed, so they must never change.

use ledger_types::access::{AccessScope, Role};
use ledger_types::limits::NAME_BYTES_MAX;
use ledger_types::{
    NamespaceId, NodeId, OwnerEpoch, ReplicaId, ShardId, StoreId, VaultId, VaultRef,
};

use super::{DecodeError, Reader, Writer};

/// A type with one canonical encoding, used wherever it is a field of an encoded struct.
pub trait Field: Sized {
    /// Writes the field.
    fn write_field(&self, writer: &mut Writer<'_>);

    /// Reads the field. `name` is used only in errors.
    fn read_field(reader: &mut Reader<'_>, name: &'static str) -> Result<Self, DecodeError>;
}

/// Defines `write` and `read` for a struct with exactly these fields, in encoding order.
#[macro_export]
macro_rules! fields {
    ($($field:ident),+) => {
        fn write(&self, writer: &mut $crate::Writer<'_>) {
            $($crate::encoding::Field::write_field(&self.$field, writer);)+
        }

        fn read(reader: &mut $crate::Reader<'_>) -> Result<Self, $crate::DecodeError> {
            Ok(Self {
                $($field: $crate::encoding::Field::read_field(reader, stringify!($field))?,)+
            })
        }
    };
}

macro_rules! integers {
    ($($integer:ident),+) => {
        $(impl Field for $integer {
            fn write_field(&self, writer: &mut Writer<'_>) {
                writer.$integer(*self);
            }

            fn read_field(
                reader: &mut Reader<'_>,
                name: &'static str,
            ) -> Result<$integer, DecodeError> {
                reader.$integer(name)
            }
        })+
    };
}

integers!(u8, u32, u64);

macro_rules! numbers {
    ($($number:ident),+) => {
        $(impl Field for $number {
            fn write_field(&self, writer: &mut Writer<'_>) {
                writer.u64(self.0);
            }

            fn read_field(
                reader: &mut Reader<'_>,
                name: &'static str,
            ) -> Result<$number, DecodeError> {
                reader.u64(name).map($number)
            }
        })+
    };
}

numbers!(NamespaceId, NodeId, OwnerEpoch, ReplicaId, ShardId, VaultId);

impl Field for VaultRef {
    fn write_field(&self, writer: &mut Writer<'_>) {
        writer.raw(&self.to_bytes());
    }

    fn read_field(reader: &mut Reader<'_>, name: &'static str) -> Result<VaultRef, DecodeError> {
        Ok(VaultRef::new(reader.u64(name)?, reader.u64(name)?))
    }
}

impl Field for StoreId {
    fn write_field(&self, writer: &mut Writer<'_>) {
        writer.raw(&self.0);
    }

    fn read_field(reader: &mut Reader<'_>, name: &'static str) -> Result<StoreId, DecodeError> {
        reader.array(name).map(StoreId)
    }
}

/// Encodes a string as a name. The containing struct validates its characters.
impl Field for String {
    fn write_field(&self, writer: &mut Writer<'_>) {
        writer.bytes_u16(self.as_bytes());
    }

    fn read_field(reader: &mut Reader<'_>, name: &'static str) -> Result<String, DecodeError> {
        reader.text_u16(name, NAME_BYTES_MAX).map(str::to_owned)
    }
}

impl<T: Field> Field for Option<T> {
    fn write_field(&self, writer: &mut Writer<'_>) {
        writer.flag(self.is_some());
        if let Some(value) = self {
            value.write_field(writer);
        }
    }

    fn read_field(reader: &mut Reader<'_>, name: &'static str) -> Result<Option<T>, DecodeError> {
        match reader.flag(name)? {
            true => T::read_field(reader, name).map(Some),
            false => Ok(None),
        }
    }
}

/// Encodes a scope as an optional namespace ID and an optional vault ID. A vault requires a namespace.
impl Field for AccessScope {
    fn write_field(&self, writer: &mut Writer<'_>) {
        self.namespace().write_field(writer);
        self.vault().write_field(writer);
    }

    fn read_field(reader: &mut Reader<'_>, name: &'static str) -> Result<AccessScope, DecodeError> {
        let (namespace, vault) =
            (Option::read_field(reader, name)?, Option::<VaultId>::read_field(reader, name)?);
        let rule = "names a vault without its namespace";
        AccessScope::of(namespace, vault).ok_or(DecodeError::invalid(name, rule))
    }
}

impl Field for Role {
    fn write_field(&self, writer: &mut Writer<'_>) {
        writer.u8(*self as u8);
    }

    fn read_field(reader: &mut Reader<'_>, name: &'static str) -> Result<Role, DecodeError> {
        let value = reader.u8(name)?;
        Role::from_number(value).ok_or(DecodeError::unknown(name, value))
    }
}
