//! Non-blocking I/O on many sockets at once, without a task or future for each.
//!
//! On io_uring a batch takes one system call, on a small ring of its own. Every operation has `MSG_DONTWAIT`, so it
//! completes during that call, and the ring is empty between batches.

#![expect(unsafe_code, reason = "ring entries point to borrowed buffers")]

use std::{
    io::{self, ErrorKind},
    iter::Zip,
    os::fd::AsRawFd,
    slice::Iter,
    vec::Drain,
};

use io_uring::{Builder, IoUring, opcode, squeue::Entry, types::Fd};

use crate::{
    runtime::{probe::DriverKind, rt::is_transient, uring_size::UringSize},
    sys,
};

/// Batches of up to this many operations use one plain system call for each.
pub(crate) const DIRECT_COUNT_MAX: usize = 4;

/// The read buffer size, which limits a single read.
pub(crate) const READ_SIZE: usize = 16 << 10;

/// The result and the bytes of each read, in order.
pub(crate) type Reads<'a> = Zip<Drain<'a, io::Result<usize>>, Iter<'a, Vec<u8>>>;

pub(crate) struct BatchIo {
    /// `None` on epoll.
    ring: Option<IoUring>,
    results: Vec<io::Result<usize>>,
    /// As many read buffers as the largest batch has needed.
    buffers: Vec<Vec<u8>>,
}

impl BatchIo {
    pub(crate) fn new(driver: DriverKind) -> io::Result<Self> {
        let ring = match driver {
            DriverKind::IoUring => Some(UringSize::BATCH.build(Builder::build)?),
            DriverKind::Epoll => None,
        };
        Ok(Self { ring, results: Vec::new(), buffers: Vec::new() })
    }

    /// Sends what each socket accepts now. Returns the sizes sent, in order.
    pub(crate) fn send<'a, S: AsRawFd + 'a>(
        &mut self,
        sends: impl ExactSizeIterator<Item = (&'a S, &'a [u8])>,
    ) -> Drain<'_, io::Result<usize>> {
        if let Some(ring) = &mut self.ring
            && sends.len() > DIRECT_COUNT_MAX
        {
            let entries = sends.map(|(socket, bytes)| {
                let size = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
                opcode::Send::new(Fd(socket.as_raw_fd()), bytes.as_ptr(), size)
                    .flags(libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
                    .build()
            });
            // SAFETY: the sockets and bytes are borrowed for the whole of this function.
            unsafe { run(ring, entries, &mut self.results) };
        } else {
            self.results.extend(sends.map(|(socket, bytes)| sys::send(socket, bytes)));
        }
        self.results.drain(..)
    }

    /// Reads up to [`READ_SIZE`] bytes that have already arrived from each socket.
    pub(crate) fn receive(&mut self, sockets: &[impl AsRawFd]) -> Reads<'_> {
        let count = self.buffers.len().max(sockets.len());
        self.buffers.resize_with(count, || Vec::with_capacity(READ_SIZE));
        self.buffers.iter_mut().take(sockets.len()).for_each(Vec::clear);
        let reads = sockets.iter().zip(&mut self.buffers);
        if let Some(ring) = &mut self.ring
            && sockets.len() > DIRECT_COUNT_MAX
        {
            let entries = reads.map(|(socket, buffer)| {
                let size = u32::try_from(buffer.capacity()).unwrap_or(u32::MAX);
                opcode::Recv::new(Fd(socket.as_raw_fd()), buffer.as_mut_ptr(), size)
                    .flags(libc::MSG_DONTWAIT)
                    .build()
            });
            // SAFETY: the sockets are borrowed, and nothing else uses the buffers meanwhile.
            unsafe { run(ring, entries, &mut self.results) };
            for (result, buffer) in self.results.iter().zip(&mut self.buffers) {
                // SAFETY: the kernel has initialized this many bytes of the capacity.
                unsafe { buffer.set_len(*result.as_ref().unwrap_or(&0)) };
            }
        } else {
            self.results.extend(reads.map(|(socket, buffer)| sys::receive(socket, buffer)));
        }
        self.results.drain(..).zip(&self.buffers)
    }
}

/// Runs operations on an empty ring until all have completed, and appends their results in order.
///
/// # Safety
/// The descriptors and buffers of the entries must be valid until this function returns.
unsafe fn run(
    ring: &mut IoUring,
    mut entries: impl Iterator<Item = Entry>,
    results: &mut Vec<io::Result<usize>>,
) {
    loop {
        let mut queue = ring.submission();
        let (capacity, mut pending_count) = (queue.capacity(), 0);
        for entry in entries.by_ref().take(capacity) {
            let entry = entry.user_data(results.len() as u64);
            // SAFETY: guaranteed by the caller, because the completion is awaited below.
            let pushed = unsafe { queue.push(&entry) };
            pending_count += usize::from(pushed.is_ok());
            results.push(Err(ErrorKind::WouldBlock.into()));
        }
        drop(queue);
        if pending_count == 0 {
            return;
        }
        while pending_count > 0 {
            if let Err(error) = ring.submit_and_wait(pending_count) {
                // Other errors mean that the ring is unusable, so no client could be served again.
                assert!(is_transient(&error), "the ring for client I/O failed: {error}");
            }
            for completion in ring.completion() {
                pending_count -= 1;
                let index = usize::try_from(completion.user_data()).unwrap_or(usize::MAX);
                let code = completion.result();
                if let Some(result) = results.get_mut(index) {
                    *result =
                        usize::try_from(code).map_err(|_| io::Error::from_raw_os_error(-code));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{
        io::{Read as _, Write as _},
        net::Shutdown,
        os::unix::net::UnixStream,
    };

    use super::*;
    use crate::runtime::probe::{DriverChoice, probe};

    /// Both drivers, each with a small batch and with one that exceeds the ring.
    fn cases() -> impl Iterator<Item = (BatchIo, usize)> {
        let drivers = [DriverKind::Epoll, probe(DriverChoice::Auto, 1).unwrap().kind];
        let counts = [3, UringSize::BATCH.entry_count as usize + 3];
        let cases = move |driver| counts.map(|count| (BatchIo::new(driver).unwrap(), count));
        drivers.into_iter().flat_map(cases)
    }

    /// Blocking sockets, and their peers.
    fn pairs(count: usize) -> (Vec<UnixStream>, Vec<UnixStream>) {
        (0..count).map(|_| UnixStream::pair().unwrap()).unzip()
    }

    #[test]
    fn each_send_has_its_own_result_and_none_blocks() {
        for (mut batch_io, count) in cases() {
            let (sockets, peers) = pairs(count);
            let texts: Vec<Vec<u8>> = (1..=count).map(|size| vec![b'x'; size]).collect();
            // The first socket is full, and the second is broken.
            while sys::send(sockets.first().unwrap(), &[0; 4096]).is_ok() {}
            peers.get(1).unwrap().shutdown(Shutdown::Both).unwrap();

            let mut results = batch_io.send(sockets.iter().zip(texts.iter().map(Vec::as_slice)));
            assert_eq!(results.len(), count);
            assert_eq!(results.next().unwrap().unwrap_err().kind(), ErrorKind::WouldBlock);
            assert_eq!(results.next().unwrap().unwrap_err().kind(), ErrorKind::BrokenPipe);
            for (result, (mut peer, text)) in results.zip(peers.iter().zip(&texts).skip(2)) {
                assert_eq!(result.unwrap(), text.len());
                let mut received = [0; 256];
                let size = peer.read(&mut received).unwrap();
                assert_eq!(received.get(..size).unwrap(), text.as_slice());
            }
        }
    }

    #[test]
    fn each_read_has_its_own_bytes_and_none_blocks() {
        for (mut batch_io, count) in cases() {
            let (sockets, peers) = pairs(count);
            // The first socket is empty, and the second has ended.
            peers.get(1).unwrap().shutdown(Shutdown::Write).unwrap();
            for (mut peer, byte) in peers.iter().zip(0_u8..).skip(2) {
                peer.write_all(&[byte; READ_SIZE + 1]).unwrap();
            }
            for size in [READ_SIZE, 1] {
                let mut reads = batch_io.receive(sockets.as_slice());
                assert_eq!(reads.len(), count);
                assert_eq!(reads.next().unwrap().0.unwrap_err().kind(), ErrorKind::WouldBlock);
                assert_eq!(reads.next().unwrap().0.unwrap(), 0);
                for ((result, bytes), byte) in reads.zip(2_u8..) {
                    assert_eq!(result.unwrap(), size);
                    assert!(*bytes == vec![byte; size]);
                }
            }
        }
    }
}
