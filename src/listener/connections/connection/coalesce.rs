//! Write coalescing: the responses of one burst leave in one system call.
//!
//! The HTTP/2 library flushes after nearly every DATA frame. A connection therefore buffers small writes and yields
//! to the other tasks of its thread, which are about to produce more responses, before it writes. There is no timer, so
//! a lone response is delayed by two polls only.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;

use crate::listener::connections::HeldMemory;

/// Maximum number of buffered bytes.
const BUFFER_BYTES_MAX: usize = 32 * 1024;
/// Number of polls of the connection's task after which the buffer is flushed, including the poll that filled it.
const POLLS_MAX: u8 = 2;

/// The unsent bytes of one connection. They are charged to its memory budget.
pub(super) struct WriteBuffer {
    bytes: Vec<u8>,
    memory: HeldMemory,
    polls: u8,
    /// The stream has accepted bytes that it may not have sent: TLS has a buffer of its own.
    needs_flush: bool,
}

impl WriteBuffer {
    pub(super) fn new(memory: HeldMemory) -> WriteBuffer {
        WriteBuffer { bytes: Vec::new(), memory, polls: 0, needs_flush: false }
    }

    /// Buffers the parts if they fit; otherwise drains the buffer and writes them directly.
    pub(super) fn poll_write(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let added: usize = parts.iter().map(|part| part.len()).sum();
        let total = self.bytes.len() + added;
        if total > BUFFER_BYTES_MAX || !self.memory.try_resize(total as u64) {
            ready!(self.poll_drain(stream, context))?;
            return Pin::new(stream).poll_write_vectored(context, parts);
        }
        if self.bytes.is_empty() {
            // The writer may not read again in this poll.
            context.waker().wake_by_ref();
        }
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
        Poll::Ready(Ok(added))
    }

    /// Must be called whenever a read of the connection is pending, which ends every poll of its task. Writes the
    /// buffer once it has waited long enough.
    pub(super) fn on_idle(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> io::Result<()> {
        if self.bytes.is_empty() && !self.needs_flush {
            return Ok(());
        }
        self.polls = self.polls.saturating_add(1);
        if self.polls < POLLS_MAX {
            context.waker().wake_by_ref();
            return Ok(());
        }
        match self.poll_drain(stream, context) {
            Poll::Ready(written) => written,
            Poll::Pending => Ok(()),
        }
    }

    /// Writes everything that is buffered.
    pub(super) fn poll_drain(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.bytes.is_empty() {
            match ready!(Pin::new(&mut *stream).poll_write(context, &self.bytes))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => drop(self.bytes.drain(..written)),
            }
            self.needs_flush = true;
        }
        if self.needs_flush {
            ready!(Pin::new(stream).poll_flush(context))?;
        }
        // An idle connection keeps no buffer.
        (self.bytes, self.polls, self.needs_flush) = (Vec::new(), 0, false);
        self.memory.resize(0);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::listener::connections::{Side, lone_caller};

    /// Records each write separately.
    #[derive(Default)]
    struct Writes(Vec<Vec<u8>>);

    impl AsyncWrite for Writes {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.0.push(bytes.to_vec());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// The socket writes after these frames and a number of idle polls, and the bytes that are still charged.
    fn written(budget_bytes: u64, frames: &[&[u8]], polls: u8) -> (Vec<Vec<u8>>, u64) {
        let (caller, charged) = lone_caller(budget_bytes);
        let mut buffer = WriteBuffer::new(caller.force_charge(Side::Client, 0));
        let (mut stream, context) = (Writes::default(), &mut Context::from_waker(Waker::noop()));
        for frame in frames {
            let accepted = buffer.poll_write(&mut stream, context, &[IoSlice::new(frame)]);
            assert!(matches!(accepted, Poll::Ready(Ok(bytes)) if bytes == frame.len()));
        }
        (0..polls).for_each(|_| buffer.on_idle(&mut stream, context).unwrap());
        (stream.0, charged())
    }

    #[test]
    fn burst_leaves_in_one_write() {
        let frames: [&[u8]; 3] = [b"ab", b"c", b"de"];
        assert_eq!(written(1 << 20, &frames, POLLS_MAX - 1), (vec![], 5));
        assert_eq!(written(1 << 20, &frames, POLLS_MAX), (vec![b"abcde".to_vec()], 0));
    }

    #[test]
    fn frame_beyond_buffer_or_budget_is_written_in_order() {
        let large = vec![7; BUFFER_BYTES_MAX];
        assert_eq!(written(1 << 20, &[b"ab", &large], 0), (vec![b"ab".to_vec(), large], 0));
        assert_eq!(written(4, &[b"ab", b"cde"], 0), (vec![b"ab".to_vec(), b"cde".to_vec()], 0));
    }
}
