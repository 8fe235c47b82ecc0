//! Asks the processor for memory ahead of its use. Changes nothing but time.
//!
//! A message that has waited for the disk has left this core's caches. Read one after the
//! other, its pieces cost a wait each; asked for together, the waits of a whole batch overlap.

use std::{ptr, sync::Arc};

const LINE_SIZE: usize = 64;
/// The processor reads ahead by itself in what is longer.
const SIZE_MAX: usize = 8 * LINE_SIZE;
/// What an `Arc` has before its value: the counts of its references.
const COUNTS_SIZE: usize = 2 * size_of::<usize>();

/// Asks for a value.
#[inline]
pub(crate) fn value<T: ?Sized>(value: &T) {
    memory(ptr::from_ref(value).cast(), size_of_val(value));
}

/// Asks for a shared value, and for the count that a clone or a drop changes.
#[inline]
pub(crate) fn shared<T: ?Sized>(shared: &Arc<T>) {
    let begin = Arc::as_ptr(shared).cast::<u8>().wrapping_sub(COUNTS_SIZE);
    memory(begin, COUNTS_SIZE + size_of_val(&**shared));
}

/// To be written: other cores give their copies up.
#[inline]
fn memory(begin: *const u8, size: usize) {
    let end = begin.addr().saturating_add(size.min(SIZE_MAX));
    let mut line = begin.addr() & !(LINE_SIZE - 1);
    while line < end {
        ask_for(line);
        line += LINE_SIZE;
    }
}

#[cfg(target_arch = "x86_64")]
#[inline]
#[expect(unsafe_code, reason = "the instruction has no stable intrinsic")]
fn ask_for(address: usize) {
    // SAFETY: a hint. It changes no memory, register or flag, and never faults.
    unsafe {
        std::arch::asm!("prefetchw [{}]", in(reg) address, options(nomem, nostack, preserves_flags))
    };
}

#[cfg(not(target_arch = "x86_64"))]
const fn ask_for(_: usize) {}
