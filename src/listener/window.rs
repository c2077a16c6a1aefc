//! Flow-control window that limits the in-flight writes of one stream.

use std::sync::Arc;

use ledger_types::limits::{STREAM_BYTES_MAX, STREAM_WRITES_MAX};
use tonic::Extensions;

use super::connections::{Caller, HeldMemory, Side};

/// The writes of a stream that were accepted and have no response yet.
#[derive(Debug, Default)]
pub(crate) struct Window {
    writes: usize,
    bytes: usize,
    /// Reservation that charges the in-flight bytes to the stream's connection.
    memory: Option<HeldMemory>,
}

impl Window {
    /// The window of a stream that began with these extensions.
    pub(crate) fn from_extensions(extensions: &Extensions) -> Window {
        let caller = extensions.get::<Arc<Caller>>();
        let memory = caller.map(|caller| caller.force_charge(Side::Client, 0));
        Window { memory, ..Window::default() }
    }

    /// Returns true if another write may be read. That write may overshoot the window, so that even the largest write
    /// is accepted; the next one then waits. When the connection is out of memory, writes are accepted one at a time.
    pub(crate) fn has_capacity(&self) -> bool {
        let has_memory = || self.memory.as_ref().is_none_or(HeldMemory::has_capacity);
        self.writes < STREAM_WRITES_MAX
            && self.bytes < STREAM_BYTES_MAX
            && (self.writes == 0 || has_memory())
    }

    /// Adds a write of this many bytes.
    pub(crate) fn take(&mut self, bytes: usize) {
        self.writes += 1;
        self.bytes += bytes;
        self.count();
    }

    /// Releases the window space of an earlier write.
    pub(crate) fn give_back(&mut self, bytes: usize) {
        self.writes -= 1;
        self.bytes -= bytes;
        self.count();
    }

    fn count(&mut self) {
        if let Some(memory) = &mut self.memory {
            memory.resize(self.bytes as u64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listener::connections::lone_caller;

    #[test]
    fn window_is_limited_by_count_and_bytes() {
        let mut window = Window::default();
        for _ in 0..STREAM_WRITES_MAX {
            assert!(window.has_capacity());
            window.take(1);
        }
        assert!(!window.has_capacity());
        window.give_back(1);
        assert!(window.has_capacity());
        window.take(STREAM_BYTES_MAX);
        window.give_back(1);
        assert!(!window.has_capacity(), "the oversized write fills the window");
        window.give_back(STREAM_BYTES_MAX);
        assert!(window.has_capacity());
    }

    #[test]
    fn window_admits_one_write_at_a_time_without_memory() {
        const MIB: usize = 1 << 20;
        let (caller, held) = lone_caller(4 * MIB as u64);
        let mut extensions = Extensions::new();
        extensions.insert(caller);
        let (mut window, mut other) =
            (Window::from_extensions(&extensions), Window::from_extensions(&extensions));
        window.take(3 * MIB);
        assert!(!window.has_capacity() && other.has_capacity());
        other.take(1);
        assert!(!other.has_capacity());
        assert_eq!(held(), 3 * MIB as u64 + 1);
        window.give_back(3 * MIB);
        assert!(window.has_capacity() && other.has_capacity());
        drop(other);
        assert_eq!(held(), 0);
    }
}
