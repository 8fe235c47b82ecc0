//! System calls that std, socket2 and monoio do not expose safely.
//!
//! Pass the owner of a descriptor. A raw descriptor also compiles, but may have been closed and
//! reused.

#![expect(
    unsafe_code,
    reason = "plain system calls; every pointer is to a local that outlives the call"
)]

use std::{
    io::{self, IoSlice},
    os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
};

use socket2::SockRef;

fn check(result: libc::c_int) -> io::Result<libc::c_int> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// A new eventfd: not blocking, closed on exec, counter 0.
pub(crate) fn event_fd() -> io::Result<OwnedFd> {
    // SAFETY: no pointers are passed, and the new descriptor has no other owner.
    unsafe {
        let fd = check(libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK))?;
        Ok(OwnedFd::from_raw_fd(fd))
    }
}

/// Which directions [`shutdown`] ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Direction {
    /// Reading; on a listening socket: accepting.
    Read,
    /// Both directions. Pending reads and sends return immediately.
    Both,
}

/// Shuts a socket down. Errors are ignored because the socket is being discarded.
pub(crate) fn shutdown(socket: &impl AsRawFd, direction: Direction) {
    let how = match direction {
        Direction::Read => libc::SHUT_RD,
        Direction::Both => libc::SHUT_RDWR,
    };
    // SAFETY: takes no pointer.
    unsafe { libc::shutdown(socket.as_raw_fd(), how) };
}

/// Sets an integer socket option, ignoring errors.
fn set_option(
    socket: &impl AsRawFd,
    level: libc::c_int,
    name: libc::c_int,
    value: impl TryInto<libc::c_int>,
) {
    let value = value.try_into().unwrap_or(libc::c_int::MAX);
    // SAFETY: the kernel reads one local number.
    unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), 4) };
}

/// Makes the kernel close a connection whose peer accepts no data for `ms` milliseconds.
pub(crate) fn set_user_timeout(socket: &impl AsRawFd, ms: u32) {
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, ms);
}

/// Limits the bytes that the kernel holds beyond those in flight. Accepted sockets inherit it from their listener.
pub(crate) fn limit_unsent(socket: &impl AsRawFd, size: usize) {
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, size);
}

/// The first 128 bytes of `struct tcp_info`; zeros for what the kernel does not report.
fn tcp_info(socket: &impl AsRawFd) -> [u8; 128] {
    let mut info = [0; 128];
    let mut size: libc::socklen_t = 128;
    let (fd, out) = (socket.as_raw_fd(), info.as_mut_ptr().cast());
    // SAFETY: the kernel writes at most `size` bytes to a local of that size.
    unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, out, &raw mut size) };
    info
}

/// What happened to a connection in the listen backlog.
#[derive(Default)]
pub(crate) struct Queued {
    /// It was established at least this long ago.
    pub(crate) age_ms: u64,
    /// The peer has closed or reset it.
    pub(crate) is_closed: bool,
}

/// The age is valid until the first send on an accepted socket.
pub(crate) fn queued(socket: &impl AsRawFd) -> Queued {
    const TCP_CLOSE: u8 = 7;
    const TCP_CLOSE_WAIT: u8 = 8;
    /// The offset of `tcpi_last_data_sent`, whose clock starts when a connection is established.
    const LAST_DATA_SENT: usize = 44;
    /// That clock's coarsest resolution.
    const TICK_MS: u32 = 10;
    let info @ [state, ..] = tcp_info(socket);
    let age_ms =
        info.split_at(LAST_DATA_SENT).1.first_chunk().copied().map_or(0, u32::from_ne_bytes);
    Queued {
        age_ms: age_ms.saturating_sub(TICK_MS).into(),
        is_closed: matches!(state, TCP_CLOSE | TCP_CLOSE_WAIT),
    }
}

/// Whether received bytes are waiting to be read.
pub(crate) fn has_input(socket: &impl AsRawFd) -> bool {
    peek(socket, &mut Vec::with_capacity(1)).is_ok_and(|size| size > 0)
}

/// Makes a socket readable only with at least `size` bytes or at EOF.
pub(crate) fn set_receive_low_water(socket: &impl AsRawFd, size: usize) {
    set_option(socket, libc::SOL_SOCKET, libc::SO_RCVLOWAT, size);
}

/// Prevents child processes from inheriting a descriptor.
pub(crate) fn close_on_exec(socket: &impl AsRawFd) {
    // SAFETY: takes no pointer. It fails only for a descriptor that is not open.
    unsafe { libc::fcntl(socket.as_raw_fd(), libc::F_SETFD, libc::FD_CLOEXEC) };
}

/// Receives into the buffer's spare capacity without blocking.
pub(crate) fn receive(socket: &impl AsRawFd, buffer: &mut Vec<u8>) -> io::Result<usize> {
    receive_with(socket, buffer, libc::MSG_DONTWAIT)
}

/// Like [`receive`], but leaves the data in the socket.
pub(crate) fn peek(socket: &impl AsRawFd, buffer: &mut Vec<u8>) -> io::Result<usize> {
    receive_with(socket, buffer, libc::MSG_DONTWAIT | libc::MSG_PEEK)
}

fn receive_with(
    socket: &impl AsRawFd,
    buffer: &mut Vec<u8>,
    flags: libc::c_int,
) -> io::Result<usize> {
    let room = buffer.spare_capacity_mut();
    // SAFETY: the kernel writes only to the spare capacity and returns the initialized length.
    unsafe {
        let size = libc::recv(socket.as_raw_fd(), room.as_mut_ptr().cast(), room.len(), flags);
        let size = usize::try_from(size).map_err(|_| io::Error::last_os_error())?;
        buffer.set_len(buffer.len() + size);
        Ok(size)
    }
}

/// Sends without blocking; the send may be partial.
pub(crate) fn send(socket: &impl AsRawFd, bytes: &[u8]) -> io::Result<usize> {
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    // SAFETY: the kernel reads these bytes only.
    let size = unsafe { libc::send(socket.as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), flags) };
    usize::try_from(size).map_err(|_| io::Error::last_os_error())
}

/// The vectored form of [`send`].
pub(crate) fn send_vectored(socket: &impl AsRawFd, parts: &[IoSlice<'_>]) -> io::Result<usize> {
    // SAFETY: the descriptor is open as long as the borrow lives.
    let socket = unsafe { BorrowedFd::borrow_raw(socket.as_raw_fd()) };
    SockRef::from(&socket).send_vectored_with_flags(parts, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
}

/// Duplicates a descriptor.
pub(crate) fn duplicate(socket: &impl AsRawFd) -> io::Result<OwnedFd> {
    // SAFETY: the descriptor is open as long as the borrow lives.
    unsafe { BorrowedFd::borrow_raw(socket.as_raw_fd()) }.try_clone_to_owned()
}

/// The CPUs on which this thread may run, ascending.
pub(crate) fn affinity() -> io::Result<Vec<usize>> {
    // SAFETY: a cpu_set_t of zeros is the empty set, and the kernel writes at most its size.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        check(libc::sched_getaffinity(0, size_of::<libc::cpu_set_t>(), &raw mut set))?;
        let size = usize::try_from(libc::CPU_SETSIZE).unwrap_or(0);
        Ok((0..size).filter(|&cpu| libc::CPU_ISSET(cpu, &set)).collect())
    }
}

/// Binds this thread to these CPUs.
pub(crate) fn set_affinity(cpus: &[usize]) -> io::Result<()> {
    // SAFETY: as in `affinity`; CPU_SET ignores numbers outside of the set.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        cpus.iter().for_each(|cpu| libc::CPU_SET(*cpu, &mut set));
        check(libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &raw const set))?;
    }
    Ok(())
}

/// This thread's NUMA memory policy, an `MPOL_` constant.
pub(crate) fn memory_policy() -> io::Result<libc::c_int> {
    let (mut mode, none): (libc::c_int, usize) = (0, 0);
    // SAFETY: without a node mask, the kernel writes only `mode`.
    let result =
        unsafe { libc::syscall(libc::SYS_get_mempolicy, &raw mut mode, none, none, none, none) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(mode) }
}

/// Sets this thread's NUMA memory policy. `nodes` is a bit mask.
pub(crate) fn set_memory_policy(mode: libc::c_int, nodes: u64) -> io::Result<()> {
    // SAFETY: the kernel reads at most 64 bits of `nodes`.
    let result =
        unsafe { libc::syscall(libc::SYS_set_mempolicy, mode, &raw const nodes, 64_usize) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Increases this thread's nice value.
pub(crate) fn lower_priority(steps: i32) {
    // SAFETY: takes no pointer. On Linux the priority is that of the calling thread.
    unsafe { libc::nice(steps) };
}

/// Sets the scheduler time slice of this thread and those it spawns.
pub(crate) fn set_time_slice(ns: u64) -> io::Result<()> {
    const SIZE: u32 = 48;
    // SAFETY: both calls read or write one local structure of this size.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        if libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, SIZE, 0) < 0 {
            return Err(io::Error::last_os_error());
        }
        attributes.sched_runtime = ns;
        if libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Raises the soft limit of open files to the hard one. Returns the limit now in force.
pub(crate) fn raise_open_files() -> io::Result<u64> {
    // SAFETY: both calls read or write one local rlimit.
    unsafe {
        let mut limit: libc::rlimit = std::mem::zeroed();
        check(libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit))?;
        if limit.rlim_cur < limit.rlim_max {
            limit.rlim_cur = limit.rlim_max;
            check(libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit))?;
        }
        Ok(limit.rlim_cur)
    }
}
