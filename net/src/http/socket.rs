//! Adapts owned-buffer reads and sends to hyper's I/O traits. On `io_uring` a turn's operations
//! share one system call and run back to back in the kernel.

use std::{
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use hyper::rt::{Read, ReadBufCursor, Write};
use monoio::net::TcpStream;

use super::LocalBoxFuture;
use crate::{
    runtime::{
        handle::{DrainGuard, Handle},
        rt::{self, ReadHalf, SocketGuard, WriteHalf, is_transient},
    },
    sys,
};

/// Read buffer size limits. The buffer quadruples after a read fills it.
const READ_SIZE_MIN: usize = 4 << 10;
const READ_SIZE_MAX: usize = 256 << 10;
/// Maximum bytes copied for a send. Above this, a direct system call is cheaper than the copy.
const COPY_SIZE_MAX: usize = 16 << 10;

pub(super) struct Socket {
    reader: HalfState<ReadHalf, Vec<u8>>,
    writer: HalfState<WriteHalf, ()>,
    /// The data from the last read, and how much of it has been consumed.
    input: Vec<u8>,
    taken: usize,
    handle: Handle,
    /// Held from write to flush, so that a drain waits for the response.
    sending: Option<DrainGuard>,
}

/// One half of the connection, or the pending operation that owns it.
struct HalfState<Half, T> {
    half: Option<Half>,
    operation: Option<LocalBoxFuture<(Half, io::Result<T>)>>,
}

impl<Half, T> HalfState<Half, T> {
    fn new(half: Half) -> Self {
        Self { half: Some(half), operation: None }
    }

    /// Polls the pending operation; `None` if there is none.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<T>>> {
        let Some(operation) = &mut self.operation else { return Poll::Ready(Ok(None)) };
        let (half, outcome) = ready!(operation.as_mut().poll(context));
        *self = Self::new(half);
        Poll::Ready(outcome.map(Some))
    }
}

impl Socket {
    pub(super) fn new(stream: TcpStream, handle: Handle) -> (Self, SocketGuard) {
        let (read, write) = rt::split(stream);
        let guard = write.socket();
        let (reader, writer) = (HalfState::new(read), HalfState::new(write));
        (Self { reader, writer, input: Vec::new(), taken: 0, handle, sending: None }, guard)
    }

    /// Consumes up to `size_max` bytes. Returns an empty slice at EOF.
    pub(super) fn poll_take(
        &mut self,
        context: &mut Context<'_>,
        size_max: usize,
    ) -> Poll<io::Result<&[u8]>> {
        if self.taken == self.input.len() {
            if let Some(half) = self.reader.half.take() {
                let buffer = next_buffer(std::mem::take(&mut self.input));
                self.reader.operation = Some(Box::pin(read(half, buffer)));
                self.taken = 0;
            }
            self.input = ready!(self.reader.poll(context))?.unwrap_or_default();
        }
        let begin = self.taken;
        self.taken += size_max.min(self.input.len() - begin);
        Poll::Ready(Ok(self.input.get(begin..self.taken).unwrap_or_default()))
    }

    /// Makes `bytes`, from `start` on, the next input. All earlier input must have been consumed.
    pub(super) fn put_back(&mut self, bytes: Vec<u8>, start: usize) {
        self.taken = start.min(bytes.len());
        self.input = bytes;
    }
}

/// Returns an empty buffer for the next read.
fn next_buffer(mut last: Vec<u8>) -> Vec<u8> {
    let is_filled = last.len() == last.capacity();
    let size = if is_filled { 4 * last.len() } else { 0 }.clamp(READ_SIZE_MIN, READ_SIZE_MAX);
    last.clear();
    if last.capacity() == size { last } else { Vec::with_capacity(size) }
}

async fn read(mut half: ReadHalf, mut buffer: Vec<u8>) -> (ReadHalf, io::Result<Vec<u8>>) {
    loop {
        let outcome;
        (outcome, buffer) = half.read(buffer).await;
        if !outcome.as_ref().is_err_and(is_transient) {
            return (half, outcome.map(|_| buffer));
        }
    }
}

async fn write_all(mut half: WriteHalf, buffer: Vec<u8>) -> (WriteHalf, io::Result<()>) {
    let (outcome, _) = half.write_all(buffer, drop).await;
    (half, outcome)
}

impl Read for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut room: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let bytes = ready!(self.get_mut().poll_take(context, room.remaining()))?;
        room.put_slice(bytes);
        Poll::Ready(Ok(()))
    }
}

impl Write for Socket {
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    /// Copied bytes are sent by the next write or flush, which also reports any error.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.sending = Some(self.handle.hold());
        ready!(self.writer.poll(context))?;
        let size: usize = parts.iter().map(|part| part.len()).sum();
        if let Some(half) = self.writer.half.as_ref().filter(|_| size > COPY_SIZE_MAX) {
            match sys::send_vectored(half, parts) {
                // Fall back to a copied send, which waits for buffer space.
                Err(error) if is_transient(&error) => {}
                outcome => return Poll::Ready(outcome),
            }
        }
        let half = self.writer.half.take().ok_or(ErrorKind::BrokenPipe)?;
        let size = size.min(COPY_SIZE_MAX);
        let mut copy = Vec::with_capacity(size);
        for part in parts {
            copy.extend_from_slice(part.get(..size - copy.len()).unwrap_or(part));
        }
        self.writer.operation = Some(Box::pin(write_all(half, copy)));
        Poll::Ready(Ok(size))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = ready!(self.writer.poll(context));
        self.sending = None;
        Poll::Ready(outcome.map(drop))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(context))?;
        // Dropping the write half sends FIN.
        self.writer.half = None;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_grows_on_full_reads_and_shrinks_otherwise() {
        let mut buffer = Vec::new();
        let mut after = |is_filled: bool| {
            buffer.resize(buffer.capacity() - usize::from(!is_filled), 0);
            buffer = next_buffer(std::mem::take(&mut buffer));
            assert!(buffer.is_empty());
            buffer.capacity() >> 10
        };
        let sizes = [true, false, true, true, true, true, false].map(&mut after);
        assert_eq!(sizes, [4, 4, 16, 64, 256, 256, 4]);
    }
}
