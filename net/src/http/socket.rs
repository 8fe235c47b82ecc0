//! A connection as hyper wants it, over reads and sends that own their buffers. On `io_uring` those of a turn share a system
//! call, and the kernel's code runs for all of them in a row.

use std::{
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use hyper::rt::{Read, ReadBufCursor, Write};
use monoio::net::TcpStream;

use super::LocalBoxFuture;
use crate::{
    handle::{Handle, Hold},
    rt::{self, ReadHalf, WriteHalf, is_passing},
    sys,
};

/// Room for a read. After one that has filled it the next has four times as much.
const READ_SIZE_MIN: usize = 4 << 10;
const READ_SIZE_MAX: usize = 256 << 10;
/// Bytes that are copied for a send. For more, a system call of their own is cheaper than the copy.
const COPY_SIZE_MAX: usize = 16 << 10;

pub(super) struct Socket {
    reader: Side<ReadHalf, Vec<u8>>,
    writer: Side<WriteHalf, ()>,
    /// What the last read has brought, and how much of it is taken.
    input: Vec<u8>,
    taken: usize,
    handle: Handle,
    /// From a write until all is flushed: a drain waits for an answer that is on its way.
    sending: Option<Hold>,
}

/// A half of the connection, or the operation that has it.
struct Side<Half, T> {
    half: Option<Half>,
    operation: Option<LocalBoxFuture<(Half, io::Result<T>)>>,
}

impl<Half, T> Side<Half, T> {
    fn new(half: Half) -> Self {
        Self { half: Some(half), operation: None }
    }

    /// The outcome of the operation; `None`: there is none.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Option<T>>> {
        let Some(operation) = &mut self.operation else { return Poll::Ready(Ok(None)) };
        let (half, outcome) = ready!(operation.as_mut().poll(context));
        *self = Self::new(half);
        Poll::Ready(outcome.map(Some))
    }
}

impl Socket {
    pub(super) fn new(stream: TcpStream, handle: Handle) -> Self {
        let (read, write) = rt::split(stream);
        let (reader, writer) = (Side::new(read), Side::new(write));
        Self { reader, writer, input: Vec::new(), taken: 0, handle, sending: None }
    }

    /// Takes at most so many bytes of what comes; none at the end.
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
}

/// An empty buffer for the read after this one.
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
        if !outcome.as_ref().is_err_and(is_passing) {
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

    /// What is copied leaves with the next write or flush, and an error is told there.
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.sending = Some(self.handle.hold());
        ready!(self.writer.poll(context))?;
        let size: usize = parts.iter().map(|part| part.len()).sum();
        if let Some(half) = self.writer.half.as_ref().filter(|_| size > COPY_SIZE_MAX) {
            match sys::send_parts(half, parts) {
                // The send of a copy waits for room.
                Err(error) if is_passing(&error) => {}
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
        // That sends FIN.
        self.writer.half = None;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_grows_while_reads_fill_it_and_goes_when_one_does_not() {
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
