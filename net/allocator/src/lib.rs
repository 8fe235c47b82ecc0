//! The global allocator: mimalloc with a per-shard LIFO cache (decision 0012).
//!
//! mimalloc reuses a freed block only after the rest of its page is used up, by which time it has
//! left the CPU caches. Each shard therefore pushes the blocks it frees, regardless of the
//! allocating thread, onto thread-local stacks and allocates from the top.

#![expect(unsafe_code, reason = "an allocator")]

use std::{
    alloc::{GlobalAlloc, Layout},
    cell::Cell,
    marker::PhantomData,
    ptr::{self, NonNull},
    time::{Duration, Instant},
};

use mimalloc::MiMalloc;

/// The alignment of cached blocks and the step between size classes.
const ALIGN: usize = 16;
/// Larger blocks are not cached: caching up to 32 KiB gains nothing more.
const SIZE_MAX: usize = 512;
/// Maximum cached bytes per size class and thread.
const STACK_SIZE_MAX: usize = 256 << 10;
/// mimalloc takes larger blocks from pages of 512 KiB, and keeps no page for those above 80 KiB.
const SMALL_PAGE_BLOCK_SIZE_MAX: usize = 10 << 10;
const COLLECTION_INTERVAL: Duration = Duration::from_millis(50);
/// mimalloc frees an empty page after this many collections.
const PAGE_COLLECTIONS: u32 = 8;

thread_local! {
    /// Has no destructor, so it stays usable for as long as the thread allocates.
    static STACKS: [Stack; SizeClass::COUNT] = const { [const { Stack::new() }; SizeClass::COUNT] };
    static ALLOCATION_COUNT: Cell<u64> = const { Cell::new(0) };
    static HAS_CACHE: Cell<bool> = const { Cell::new(false) };
    static LAST_COLLECTION: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The blocks that this thread has allocated or resized beyond their size class.
pub fn allocation_count() -> u64 {
    ALLOCATION_COUNT.get()
}

#[inline]
fn count_allocation() {
    ALLOCATION_COUNT.set(ALLOCATION_COUNT.get().wrapping_add(1));
}

/// A thread keeps an empty page of each block size for some collections. mimalloc starts those by
/// allocation count, so a quiet thread would keep several megabytes for hours.
#[inline]
fn collect_if_due(size: usize) {
    if size > SMALL_PAGE_BLOCK_SIZE_MAX && !HAS_CACHE.get() {
        collect_by_time();
    }
}

#[inline(never)]
fn collect_by_time() {
    let now = Instant::now();
    let elapsed = LAST_COLLECTION.get().map_or(COLLECTION_INTERVAL, |last| now - last);
    for _ in (1..=PAGE_COLLECTIONS).take_while(|count| COLLECTION_INTERVAL * *count <= elapsed) {
        LAST_COLLECTION.set(Some(now));
        // SAFETY: takes no pointers, and may be called by any thread at any time.
        unsafe { libmimalloc_sys::mi_collect(false) };
    }
}

/// A size class: 16 bytes, 32 bytes and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SizeClass(usize);

impl SizeClass {
    const COUNT: usize = SIZE_MAX / ALIGN;

    /// The smallest class that fits the layout, if any.
    #[inline]
    fn of(layout: Layout) -> Option<Self> {
        let fits = layout.size() <= SIZE_MAX && layout.align() <= ALIGN;
        fits.then(|| Self(layout.size().saturating_sub(1) / ALIGN))
    }

    #[inline]
    const fn size(self) -> usize {
        (self.0 + 1) * ALIGN
    }
}

/// An intrusive free list for one class: each block starts with a pointer to the next.
struct Stack {
    top: Cell<Option<NonNull<u8>>>,
    /// Remaining capacity in blocks.
    remaining: Cell<usize>,
}

impl Stack {
    const fn new() -> Self {
        Self { top: Cell::new(None), remaining: Cell::new(0) }
    }

    #[inline]
    fn of<T>(class: SizeClass, work: impl FnOnce(&Self) -> Option<T>) -> Option<T> {
        STACKS.with(|stacks| work(stacks.get(class.0)?))
    }

    #[inline]
    fn pop(&self) -> Option<NonNull<u8>> {
        let top = self.top.get()?;
        // SAFETY: `push` wrote the pointer, and the stack has owned the block since.
        self.top.set(unsafe { top.cast().read() });
        // Otherwise a burst of allocations waits for one cache miss after another.
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a prefetch accepts any address, and every x86-64 CPU has SSE.
        unsafe {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            _mm_prefetch::<_MM_HINT_T0>(self.top.get().unwrap_or(top).as_ptr().cast());
        }
        self.remaining.set(self.remaining.get() + 1);
        Some(top)
    }

    /// Returns `None` if the stack is full.
    ///
    /// # Safety
    /// The block must belong to this stack's class, and the caller gives up ownership.
    #[inline]
    unsafe fn push(&self, block: NonNull<u8>) -> Option<()> {
        self.remaining.set(self.remaining.get().checked_sub(1)?);
        // SAFETY: every class is large enough and aligned for a pointer.
        unsafe { block.cast().write(self.top.replace(Some(block))) };
        Some(())
    }
}

/// mimalloc behind a per-thread cache, for threads that [enable](enable_thread_cache) it.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: all blocks come from mimalloc, which can free them on any thread. A block whose layout
// has a class is allocated with the full class size, so it fits any later request of that class.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation();
        let Some(class) = SizeClass::of(layout) else {
            collect_if_due(layout.size());
            // SAFETY: the caller upholds the same contract.
            return unsafe { MiMalloc.alloc(layout) };
        };
        match Stack::of(class, Stack::pop) {
            Some(block) => block.as_ptr(),
            // SAFETY: takes no pointer. Like any `malloc`, it satisfies the alignment of every
            // class.
            None => unsafe { libmimalloc_sys::mi_malloc(class.size()).cast() },
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller releases the block, which was allocated with this layout.
        unsafe {
            // mimalloc tolerates a wrong layout but the cache does not, so abort in tests if a
            // dependency passes one.
            if cfg!(debug_assertions)
                && libmimalloc_sys::mi_usable_size(block.cast()) < layout.size()
            {
                std::process::abort();
            }
            let push = |stack: &Stack| stack.push(NonNull::new(block)?);
            if SizeClass::of(layout).and_then(|class| Stack::of(class, push)).is_none() {
                MiMalloc.dealloc(block, layout);
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count_allocation();
        collect_if_due(layout.size());
        match SizeClass::of(layout) {
            // SAFETY: as in `alloc`.
            Some(class) => unsafe { libmimalloc_sys::mi_zalloc(class.size()).cast() },
            // SAFETY: the caller upholds the same contract.
            None => unsafe { MiMalloc.alloc_zeroed(layout) },
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new size forms a valid layout and that the block
        // has `layout.size()` bytes.
        unsafe {
            let new_layout = Layout::from_size_align_unchecked(size, layout.align());
            match SizeClass::of(new_layout) {
                None => {
                    count_allocation();
                    collect_if_due(size);
                    MiMalloc.realloc(block, layout, size)
                }
                class if class == SizeClass::of(layout) => block,
                Some(_) => {
                    let new = self.alloc(new_layout);
                    if !new.is_null() {
                        ptr::copy_nonoverlapping(block, new, size.min(layout.size()));
                        self.dealloc(block, layout);
                    }
                    new
                }
            }
        }
    }
}

/// Keeps the current thread's cache enabled until dropped.
#[derive(Debug)]
#[must_use]
pub struct ThreadCacheGuard(PhantomData<*const ()>);

/// Enables the cache for an allocation-heavy thread, which should call [`release_unused`]
/// periodically. At most one guard may exist per thread.
pub fn enable_thread_cache() -> ThreadCacheGuard {
    empty_stacks();
    for_each_stack(|class, stack| stack.remaining.set(STACK_SIZE_MAX / class.size()));
    HAS_CACHE.set(true);
    ThreadCacheGuard(PhantomData)
}

impl Drop for ThreadCacheGuard {
    fn drop(&mut self) {
        empty_stacks();
        for_each_stack(|_, stack| stack.remaining.set(0));
        HAS_CACHE.set(false);
    }
}

fn for_each_stack(work: impl Fn(SizeClass, &Stack)) {
    STACKS
        .with(|stacks| (0..).zip(stacks).for_each(|(class, stack)| work(SizeClass(class), stack)));
}

fn empty_stacks() {
    for_each_stack(|_, stack| {
        while let Some(block) = stack.pop() {
            // SAFETY: the block came from mimalloc and was owned exclusively by the stack.
            unsafe { libmimalloc_sys::mi_free(block.as_ptr().cast()) };
        }
    });
}

/// Returns this thread's free memory to the OS, including blocks freed by other threads. mimalloc
/// otherwise reclaims those only on allocation, which an idle thread never performs.
pub fn release_unused() {
    empty_stacks();
    // SAFETY: takes no pointers, and may be called by any thread at any time.
    unsafe { libmimalloc_sys::mi_collect(true) };
}

#[cfg(test)]
mod tests;
