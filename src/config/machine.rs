//! The machine properties that defaults depend on. They are an input, so that validating settings needs no I/O.

/// Properties of the machine from which defaults are derived.
#[derive(Clone, Copy, Debug)]
pub struct Machine<'a> {
    /// Host name.
    pub host_name: &'a str,
    /// Fully qualified name, if the hosts file has one.
    pub full_name: Option<&'a str>,
    /// Number of processors.
    pub processors: usize,
    /// Bytes of memory that this process may use; 0 if unknown.
    pub memory_bytes: u64,
}
