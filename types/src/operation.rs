//! Transaction operations, their conditions and their outcomes.

/// One operation of a transaction. Strings are checked where requests enter (see `check_client_string`).
#[derive(Clone, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the field names are self-explanatory")]
pub enum Operation {
    /// Sets an entity, if its condition holds.
    SetEntity {
        key: String,
        value: Vec<u8>,
        /// Expiry time in Unix seconds, after which the entity counts as absent; 0 means never.
        expires_at: u64,
        /// Precondition of the write. If it does not hold, the whole transaction fails.
        condition: Option<Condition>,
    },
    /// Deletes an entity; a missing one is a no-op with its own outcome.
    DeleteEntity { key: String },
    /// Removes an expired entity; only leaders propose this.
    ExpireEntity {
        key: String,
        /// The `expires_at` that the proposer saw, in Unix seconds.
        expired_at: u64,
    },
    /// Creates a relationship; an existing one is a no-op with its own outcome.
    CreateRelationship {
        /// The resource being accessed, for example `document:7`.
        resource: String,
        /// The kind of access, for example `viewer`.
        relation: String,
        /// The subject that gets access, for example `user:alice`.
        subject: String,
    },
    /// Deletes a relationship; a missing one is a no-op with its own outcome.
    DeleteRelationship { resource: String, relation: String, subject: String },
}

/// A precondition for setting an entity. An expired entity counts as absent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Condition {
    /// The entity is absent.
    NotExists,
    /// The entity is present.
    MustExist,
    /// The block that last changed the entity has this height.
    Version(u64),
    /// The entity has exactly this value.
    ValueEquals(Vec<u8>),
}

/// The outcome of an operation in a committed transaction. The numbers are hashed and never change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Outcome {
    /// The key was absent and is now present.
    Created = 1,
    /// The key was present and has a new record.
    Updated = 2,
    /// The key was present and is now absent.
    Deleted = 3,
    /// There was nothing to delete or expire.
    NotFound = 4,
    /// The relationship already existed.
    AlreadyExists = 5,
    /// The entity had expired and was removed.
    Expired = 6,
    /// A recovery was recorded.
    Recovered = 7,
}

impl Outcome {
    /// The outcome's display name.
    pub fn name(self) -> &'static str {
        match self {
            Outcome::Created => "created",
            Outcome::Updated => "updated",
            Outcome::Deleted => "deleted",
            Outcome::NotFound => "not found",
            Outcome::AlreadyExists => "already exists",
            Outcome::Expired => "expired",
            Outcome::Recovered => "recovered",
        }
    }

    /// Parses an outcome's numeric code; `None` for an unknown one.
    pub fn from_code(code: u8) -> Option<Outcome> {
        Some(match code {
            1 => Outcome::Created,
            2 => Outcome::Updated,
            3 => Outcome::Deleted,
            4 => Outcome::NotFound,
            5 => Outcome::AlreadyExists,
            6 => Outcome::Expired,
            7 => Outcome::Recovered,
            _ => return None,
        })
    }
}

/// How a transaction is deduplicated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dedup {
    /// No deduplication. Used for internal transactions, which are idempotent by construction.
    None,
    /// The client numbers its transactions, each exactly one higher than the last.
    Sequence(u64),
    /// The client generates a random key for each transaction.
    IdempotencyKey([u8; 16]),
}
