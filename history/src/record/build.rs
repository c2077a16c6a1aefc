//! Concise construction of histories for tests: `set("k", "a").at(0, 10).written(1)`.

use ledger_types::{NamespaceId, VaultId, VaultRef};

use super::{Call, Operation, Outcome, Reply};

/// The vault of all operations.
pub(crate) const VAULT: VaultRef = VaultRef { namespace: NamespaceId(1), vault: VaultId(2) };

/// A call that has no outcome yet.
pub(crate) struct OpenCall {
    operation: Operation,
    returned_ns: u64,
}

fn begin(key: &str, call: Call) -> OpenCall {
    let operation = Operation {
        client: 0,
        vault: VAULT,
        key: key.to_owned(),
        call,
        invoked_ns: 0,
        outcome: Outcome::Unknown,
    };
    OpenCall { operation, returned_ns: 0 }
}

pub(crate) fn set(key: &str, value: &str) -> OpenCall {
    begin(key, Call::Set(value.into()))
}

pub(crate) fn create(key: &str, value: &str) -> OpenCall {
    begin(key, Call::Create(value.into()))
}

pub(crate) fn replace(key: &str, expected: &str, value: &str) -> OpenCall {
    begin(key, Call::Replace { expected: expected.into(), value: value.into() })
}

pub(crate) fn delete(key: &str) -> OpenCall {
    begin(key, Call::Delete)
}

pub(crate) fn read(key: &str) -> OpenCall {
    begin(key, Call::Read)
}

impl OpenCall {
    /// Sets the invocation and return times; the return time counts only if the operation completes.
    pub(crate) fn at(mut self, invoked_ns: u64, returned_ns: u64) -> OpenCall {
        self.operation.invoked_ns = invoked_ns;
        self.returned_ns = returned_ns;
        self
    }

    fn done(mut self, reply: Reply) -> Operation {
        self.operation.outcome = Outcome::Done { returned_ns: self.returned_ns, reply };
        self.operation
    }

    pub(crate) fn written(self, height: u64) -> Operation {
        self.done(Reply::Written { height })
    }

    pub(crate) fn rejected(self) -> Operation {
        self.done(Reply::ConditionFailed)
    }

    pub(crate) fn saw(self, value: Option<&str>) -> Operation {
        self.done(Reply::Value(value.map(Into::into)))
    }

    pub(crate) fn failed(mut self) -> Operation {
        self.operation.outcome = Outcome::Failed;
        self.operation
    }

    pub(crate) fn unknown(mut self) -> Operation {
        self.operation.outcome = Outcome::Unknown;
        self.operation
    }
}
