#![expect(clippy::unwrap_used, reason = "tests")]

use std::{fs::File, os::unix::fs::FileExt as _, process::Command, thread};

use proptest::{collection::vec, prelude::*, sample::Index};

use super::*;

/// An allocation filled with a known byte.
struct Block {
    ptr: *mut u8,
    layout: Layout,
    byte: u8,
}

// SAFETY: `Block` owns its allocation exclusively.
unsafe impl Send for Block {}

impl Block {
    fn new(layout: Layout, is_zeroed: bool, byte: u8) -> Self {
        // SAFETY: no layout here is empty.
        let ptr = unsafe {
            if is_zeroed { Allocator.alloc_zeroed(layout) } else { Allocator.alloc(layout) }
        };
        let mut block = Self { ptr, layout, byte: 0 };
        block.check(if is_zeroed { layout.size() } else { 0 });
        block.fill(byte);
        block
    }

    fn of_size(size: usize) -> Self {
        Self::new(Layout::from_size_align(size, 1).unwrap(), false, 1)
    }

    fn resize(&mut self, size: usize) {
        let retained = size.min(self.layout.size());
        // SAFETY: the block was allocated with this layout.
        self.ptr = unsafe { Allocator.realloc(self.ptr, self.layout, size) };
        self.layout = Layout::from_size_align(size, self.layout.align()).unwrap();
        self.check(retained);
        self.fill(self.byte);
    }

    fn fill(&mut self, byte: u8) {
        self.byte = byte;
        // SAFETY: `check` verified the usable size.
        unsafe { self.ptr.write_bytes(byte, self.layout.size()) };
    }

    /// Checks the alignment, the usable size and the first `size` bytes, which must be initialized.
    fn check(&self, size: usize) {
        assert_eq!(self.ptr.addr() % self.layout.align(), 0);
        // SAFETY: the block is mimalloc's, and those bytes were written.
        let (usable, bytes) = unsafe {
            let usable = libmimalloc_sys::mi_usable_size(self.ptr.cast());
            (usable, std::slice::from_raw_parts(self.ptr, size))
        };
        assert!(usable >= SizeClass::of(self.layout).map_or(self.layout.size(), SizeClass::size));
        assert!(bytes == vec![self.byte; size], "block was overwritten");
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        if !thread::panicking() {
            self.check(self.layout.size());
        }
        // SAFETY: the block was allocated with this layout.
        unsafe { Allocator.dealloc(self.ptr, self.layout) };
    }
}

/// Frees this thread's cached blocks of a size and returns their count.
fn drain_cached(size: usize) -> usize {
    let class = SizeClass::of(Layout::from_size_align(size, 1).unwrap()).unwrap();
    let retained = std::iter::from_fn(|| Stack::of(class, Stack::pop));
    // SAFETY: the stack owned these blocks exclusively.
    retained.map(|block| unsafe { libmimalloc_sys::mi_free(block.as_ptr().cast()) }).count()
}

#[test]
fn cache_is_lifo_and_accepts_foreign_blocks() {
    let _cache = enable_thread_cache();
    let (own, foreign) =
        (Block::of_size(150), thread::spawn(|| Block::of_size(160)).join().unwrap());
    let addresses = [foreign.ptr, own.ptr];
    drop((own, foreign));
    let reused = [Block::of_size(145), Block::of_size(160)];
    assert_eq!(reused.each_ref().map(|block| block.ptr), addresses);
}

#[test]
fn cache_is_bounded_and_opt_in() {
    let free = |count| drop((0..count).map(|_| Block::of_size(256)).collect::<Vec<_>>());
    free(3);
    assert_eq!(drain_cached(256), 0);
    let cache = enable_thread_cache();
    free(3);
    release_unused();
    assert_eq!(drain_cached(256), 0);
    free(2_000);
    assert_eq!(drain_cached(256), STACK_SIZE_MAX / 256);
    free(3);
    drop(cache);
    free(3);
    assert_eq!(drain_cached(256), 0);
}

#[test]
fn quiet_thread_gives_up_its_empty_pages() {
    let page_size = Command::new("getconf").arg("PAGESIZE").output().unwrap().stdout;
    let page_size: usize = str::from_utf8(&page_size).unwrap().trim().parse().unwrap();
    let _in_use = Block::of_size(20_000);
    let freed_page = (Block::of_size(60_000).ptr.addr() + 30_000) / page_size;
    let is_resident = || {
        // As a shard does periodically.
        let _shard = thread::spawn(|| (Block::of_size(1), release_unused())).join().unwrap();
        let (pages, mut entry) = (File::open("/proc/self/pagemap").unwrap(), [0; 8]);
        pages.read_exact_at(&mut entry, 8 * freed_page as u64).unwrap();
        // The flags for a present and a swapped page.
        u64::from_ne_bytes(entry) >> 62 != 0
    };
    assert!(is_resident(), "mimalloc no longer keeps empty pages");
    LAST_COLLECTION.set(Instant::now().checked_sub(PAGE_COLLECTIONS * COLLECTION_INTERVAL));
    drop(Block::of_size(20_000));
    assert!(!is_resident());
}

#[test]
fn allocations_are_counted_per_thread() {
    let before = allocation_count();
    let mut block = Block::of_size(20);
    drop(Block::new(Layout::new::<u64>(), true, 1));
    // The first size is in the same class.
    for size in [30, 100, 5_000] {
        block.resize(size);
    }
    thread::spawn(|| Block::of_size(1)).join().unwrap();
    assert_eq!(allocation_count() - before, 4);
}

#[derive(Clone, Debug)]
enum Step {
    Allocate { size: usize, align: usize, is_zeroed: bool },
    Resize(Index, usize),
    Free(Index),
    ReleaseUnused,
}

fn any_step() -> impl Strategy<Value = Step> {
    let size = || prop_oneof![4 => 1..200_usize, 2 => 480..540_usize, 1 => 1..20_000_usize];
    let allocate = (size(), 0..7_u32, any::<bool>()).prop_map(|(size, bits, is_zeroed)| {
        Step::Allocate { size, align: 1_usize << bits, is_zeroed }
    });
    prop_oneof![
        20 => allocate,
        10 => (any::<Index>(), size()).prop_map(|(which, size)| Step::Resize(which, size)),
        15 => any::<Index>().prop_map(Step::Free),
        1 => Just(Step::ReleaseUnused),
    ]
}

proptest! {
    #[test]
    fn blocks_fit_their_layouts_and_keep_their_bytes(steps in vec(any_step(), 1..250)) {
        let _cache = enable_thread_cache();
        let mut blocks = vec![Block::of_size(1)];
        for (byte, step) in (2..).zip(steps) {
            match step {
                Step::Allocate { size, align, is_zeroed } => {
                    let layout = Layout::from_size_align(size, align).unwrap();
                    blocks.push(Block::new(layout, is_zeroed, byte));
                }
                Step::Resize(which, size) => which.get_mut(&mut blocks).resize(size),
                Step::Free(which) if blocks.len() > 1 => drop(blocks.swap_remove(which.index(blocks.len()))),
                Step::Free(_) => {}
                Step::ReleaseUnused => release_unused(),
            }
        }
    }
}

#[test]
fn huge_pages_are_disabled() {
    drop(Block::of_size(1));
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    // Kernels before 5.0 have no such line.
    assert!(!status.contains("THP_enabled:\t1"), "{status}");
}
