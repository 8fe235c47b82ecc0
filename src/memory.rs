//! The program's allocator, and how what it keeps for later goes back to the system (decision 0012).
//!
//! mimalloc hands a freed block out again when the rest of its page is used up, and by then it has left the processor's
//! caches. So a shard puts the blocks that it frees on stacks of its own, whoever has allocated them, and takes the top one.

#![expect(unsafe_code, reason = "an allocator")]

use std::{
    alloc::{GlobalAlloc, Layout},
    cell::Cell,
    marker::PhantomData,
    ptr::{self, NonNull},
};

use mimalloc::MiMalloc;

/// What blocks of a class are aligned to, and the step from one class to the next.
const ALIGN: usize = 16;
/// Larger blocks have no class: stacks of those up to 32 KiB save nothing more.
const SIZE_MAX: usize = 512;
/// Bytes that a thread keeps of each class.
const STACK_SIZE_MAX: usize = 256 << 10;

thread_local! {
    /// Without a destructor, so that it is there as long as the thread allocates.
    static STACKS: [Stack; Class::COUNT] = const { [const { Stack::new() }; Class::COUNT] };
}

/// Sizes that stand in for each other: 16 bytes, 32 and so on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Class(usize);

impl Class {
    const COUNT: usize = SIZE_MAX / ALIGN;

    /// The smallest that fits; `None`: none does.
    #[inline]
    fn of(layout: Layout) -> Option<Self> {
        let fits = layout.size() <= SIZE_MAX && layout.align() <= ALIGN;
        fits.then(|| Self(layout.size().saturating_sub(1) / ALIGN))
    }

    const fn size(self) -> usize {
        (self.0 + 1) * ALIGN
    }
}

/// Free blocks of one class. Each begins with the address of the one below it.
struct Stack {
    top: Cell<Option<NonNull<u8>>>,
    /// How many more it takes.
    room: Cell<usize>,
}

impl Stack {
    const fn new() -> Self {
        Self { top: Cell::new(None), room: Cell::new(0) }
    }

    #[inline]
    fn of<T>(class: Class, work: impl FnOnce(&Self) -> Option<T>) -> Option<T> {
        STACKS.with(|stacks| work(stacks.get(class.0)?))
    }

    #[inline]
    fn pop(&self) -> Option<NonNull<u8>> {
        let top = self.top.get()?;
        // SAFETY: `push` has written it, and the block has been nobody else's since.
        self.top.set(unsafe { top.cast().read() });
        self.room.set(self.room.get() + 1);
        Some(top)
    }

    /// `None`: it is full.
    ///
    /// # Safety
    /// The block is of this stack's class, and is given up.
    #[inline]
    unsafe fn push(&self, block: NonNull<u8>) -> Option<()> {
        self.room.set(self.room.get().checked_sub(1)?);
        // SAFETY: the smallest class has room for an address, and all are aligned for one.
        unsafe { block.cast().write(self.top.replace(Some(block))) };
        Some(())
    }
}

/// mimalloc, and before it the stacks of threads that [keep](keep_freed) what they free.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: all blocks are mimalloc's, which frees any on any thread. One whose layout has a class was asked of it with the
// layout of that class, so it fits whoever takes it from a stack.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let Some(class) = Class::of(layout) else {
            // SAFETY: the caller's promises are passed on.
            return unsafe { MiMalloc.alloc(layout) };
        };
        match Stack::of(class, Stack::pop) {
            Some(block) => block.as_ptr(),
            // SAFETY: takes no pointer. Like any `malloc` it aligns for all that has a class.
            None => unsafe { libmimalloc_sys::mi_malloc(class.size()).cast() },
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller gives the block up, and has had it with this layout.
        unsafe {
            // mimalloc forgives a wrong layout and a stack does not: tests end where a dependency gives one.
            if cfg!(debug_assertions)
                && libmimalloc_sys::mi_usable_size(block.cast()) < layout.size()
            {
                std::process::abort();
            }
            let push = |stack: &Stack| stack.push(NonNull::new(block)?);
            if Class::of(layout).and_then(|class| Stack::of(class, push)).is_none() {
                MiMalloc.dealloc(block, layout);
            }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match Class::of(layout) {
            // SAFETY: as in `alloc`.
            Some(class) => unsafe { libmimalloc_sys::mi_zalloc(class.size()).cast() },
            // SAFETY: the caller's promises are passed on.
            None => unsafe { MiMalloc.alloc_zeroed(layout) },
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller promises that the new size makes a layout, and the block has `layout.size()` bytes.
        unsafe {
            let wanted = Layout::from_size_align_unchecked(size, layout.align());
            match Class::of(wanted) {
                None => MiMalloc.realloc(block, layout, size),
                class if class == Class::of(layout) => block,
                Some(_) => {
                    let new = self.alloc(wanted);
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

/// While it lives its thread keeps what it frees.
#[derive(Debug)]
#[must_use]
pub struct Keeping(PhantomData<*const ()>);

/// For a thread that allocates and frees much, and calls [`give_back`] now and then. A thread has one at a time.
pub fn keep_freed() -> Keeping {
    empty_stacks();
    for_each_stack(|class, stack| stack.room.set(STACK_SIZE_MAX / class.size()));
    Keeping(PhantomData)
}

impl Drop for Keeping {
    fn drop(&mut self) {
        empty_stacks();
        for_each_stack(|_, stack| stack.room.set(0));
    }
}

fn for_each_stack(work: impl Fn(Class, &Stack)) {
    STACKS.with(|stacks| (0..).zip(stacks).for_each(|(class, stack)| work(Class(class), stack)));
}

fn empty_stacks() {
    for_each_stack(|_, stack| {
        while let Some(block) = stack.pop() {
            // SAFETY: the block is mimalloc's, and was the stack's alone.
            unsafe { libmimalloc_sys::mi_free(block.as_ptr().cast()) };
        }
    });
}

/// Gives back what this thread has freed, and what others have freed of what it had allocated: the
/// allocator notices the latter when the thread allocates again, which one without work does not.
pub fn give_back() {
    empty_stacks();
    // SAFETY: takes no pointers, and may be called by any thread at any time.
    unsafe { libmimalloc_sys::mi_collect(true) };
}

#[cfg(test)]
mod tests;
