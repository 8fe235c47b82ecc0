//! CPU cache prefetching. It affects only performance.
//!
//! A message that has waited for the disk is no longer in this core's caches. Prefetching a whole
//! batch overlaps cache misses that would otherwise occur one by one.

use std::{ptr, sync::Arc};

const LINE_SIZE: usize = 64;
/// The hardware prefetcher handles anything longer.
const SIZE_MAX: usize = 8 * LINE_SIZE;
/// The reference counts that precede the value in an `Arc`.
const COUNTS_SIZE: usize = 2 * size_of::<usize>();

/// Prefetches a value.
#[inline]
pub(crate) fn value<T: ?Sized>(value: &T) {
    memory(ptr::from_ref(value).cast(), size_of_val(value));
}

/// Prefetches a shared value and its reference counts.
#[inline]
pub(crate) fn shared<T: ?Sized>(shared: &Arc<T>) {
    let begin = Arc::as_ptr(shared).cast::<u8>().wrapping_sub(COUNTS_SIZE);
    memory(begin, COUNTS_SIZE + size_of_val(&**shared));
}

/// Prefetches for writing, which invalidates other cores' copies.
#[inline]
fn memory(begin: *const u8, size: usize) {
    let end = begin.addr().saturating_add(size.min(SIZE_MAX));
    let mut line = begin.addr() & !(LINE_SIZE - 1);
    while line < end {
        prefetch_line(line);
        line += LINE_SIZE;
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
#[expect(unsafe_code, reason = "the instruction has no stable intrinsic")]
fn prefetch_line(address: usize) {
    // SAFETY: a hint. It changes no memory, register or flag, and never faults.
    unsafe {
        std::arch::asm!("prefetchw [{}]", in(reg) address, options(nomem, nostack, preserves_flags))
    };
}

#[cfg(not(target_arch = "x86_64"))]
const fn prefetch_line(_: usize) {}
