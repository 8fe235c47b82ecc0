//! Makes the system calls of the `io-uring` crate, in place of its optional dependency `sc`.
//!
//! Linux counts a thread that waits in io_uring as iowait, although an idle shard waits only for its sockets. Since 6.15,
//! a flag of `io_uring_enter` prevents that, but monoio 0.2.4 cannot pass it. Delete this crate once monoio can.
//!
//! Like the kernel, each function returns a negated error number on failure.

#![expect(unsafe_code, reason = "system calls")]

use std::{
    io,
    sync::atomic::{AtomicUsize, Ordering},
};

use libc::c_long;

const IORING_ENTER_NO_IOWAIT: usize = 1 << 7;

/// Added to every `io_uring_enter` until the kernel rejects it.
static ENTER_FLAGS: AtomicUsize = AtomicUsize::new(IORING_ENTER_NO_IOWAIT);

/// `io_uring_setup`.
///
/// # Safety
/// The arguments must be valid for the system call.
pub unsafe fn syscall2(number: usize, entries: usize, params: usize) -> usize {
    // SAFETY: guaranteed by the caller.
    unsafe { call(number, [entries, params, 0, 0, 0, 0]) }
}

/// `io_uring_register`.
///
/// # Safety
/// The arguments must be valid for the system call.
pub unsafe fn syscall4(number: usize, fd: usize, opcode: usize, arg: usize, count: usize) -> usize {
    // SAFETY: guaranteed by the caller.
    unsafe { call(number, [fd, opcode, arg, count, 0, 0]) }
}

/// `io_uring_enter`.
///
/// # Safety
/// The arguments must be valid for the system call.
pub unsafe fn syscall6(
    number: usize,
    fd: usize,
    submit_count: usize,
    wait_count: usize,
    flags: usize,
    arg: usize,
    size: usize,
) -> usize {
    // SAFETY: guaranteed by the caller. The added flag affects only accounting.
    let enter = |flags| unsafe { call(number, [fd, submit_count, wait_count, flags, arg, size]) };
    let added = ENTER_FLAGS.load(Ordering::Relaxed);
    let result = enter(flags | added);
    if added == 0 || result != negated(libc::EINVAL) {
        return result;
    }
    // The kernel rejects an unknown flag before it submits anything.
    ENTER_FLAGS.store(0, Ordering::Relaxed);
    enter(flags)
}

unsafe fn call(number: usize, [a, b, c, d, e, f]: [usize; 6]) -> usize {
    // SAFETY: guaranteed by the caller.
    let result = unsafe { libc::syscall(number as c_long, a, b, c, d, e, f) };
    usize::try_from(result)
        .unwrap_or_else(|_| negated(io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO)))
}

fn negated(error: i32) -> usize {
    (error.unsigned_abs() as usize).wrapping_neg()
}
