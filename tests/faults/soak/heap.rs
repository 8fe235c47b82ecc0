//! Measures a node's live heap and its fragmentation from outside the process.
//!
//! mimalloc counts blocks only in its debug builds, so this reads the page map and the page headers
//! of version 3.7 (`heap/page-map.h`, `heap/process.h` and `types.h`). Another layout makes it panic.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::Path,
    process::Command,
};

/// The page map has a table for each region of addresses, which names the page of each slice.
const REGION_SIZE: u64 = 512 << 20;
const SLICE_SIZE: u64 = 64 << 10;
/// The offset in `_mi_process` of the page map's address.
const PAGE_MAP_OFFSET: u64 = 64;
/// The offset in the page map of its tables' addresses.
const TABLES_OFFSET: u64 = 48 + size_of::<nix::libc::pthread_mutex_t>() as u64;

pub struct Heap {
    memory: File,
    /// The kernel's entry for each page of virtual memory.
    residency: File,
    os_page_size: u64,
    page_map: u64,
}

/// Sizes in bytes.
#[derive(Default)]
pub struct HeapUsage {
    /// The allocated blocks.
    pub live: u64,
    /// Resident and free, but in an allocator page with a live block, and so not releasable.
    pub fragmentation: u64,
}

impl Heap {
    /// `process` is a directory in `/proc`.
    pub fn open(process: &Path) -> Self {
        let program = fs::read_link(process.join("exe")).unwrap();
        let symbols = Command::new("nm").arg("--no-sort").arg(&program).output().unwrap().stdout;
        let symbols = String::from_utf8_lossy(&symbols);
        let symbol = symbols.lines().find(|line| line.ends_with(" _mi_process"));
        let symbol = symbol.unwrap_or_else(|| panic!("{} has no symbols", program.display()));
        let maps = fs::read_to_string(process.join("smaps")).unwrap();
        let base = maps.lines().find(|line| line.ends_with(program.to_str().unwrap())).unwrap();
        let address = leading_hex(base) + leading_hex(symbol);
        let page_kib = maps.split_once("KernelPageSize:").unwrap().1.split_whitespace().next();
        let memory = File::open(process.join("mem")).unwrap();
        Self {
            page_map: read_words(&memory, address + PAGE_MAP_OFFSET, 1)[0] + TABLES_OFFSET,
            memory,
            residency: File::open(process.join("pagemap")).unwrap(),
            os_page_size: page_kib.unwrap().parse::<u64>().unwrap() << 10,
        }
    }

    /// `maps` is the text of the process's `maps` file.
    pub fn usage(&self, maps: &str) -> HeapUsage {
        let mappings = maps.lines().filter(|line| line.contains(" rw-p "));
        let regions = BTreeSet::from_iter(mappings.flat_map(|line| {
            let end = leading_hex(line.split_once('-').unwrap().1);
            leading_hex(line) / REGION_SIZE..end.div_ceil(REGION_SIZE)
        }));
        let (mut usage, mut valid_count, mut invalid_count) = (HeapUsage::default(), 0, 0);
        for region in regions {
            let table = read_words(&self.memory, self.page_map + 8 * region, 1)[0];
            if table == 0 {
                continue;
            }
            let mut end = region * REGION_SIZE;
            let pages = read_words(&self.memory, table, REGION_SIZE / SLICE_SIZE);
            for slices in pages.chunk_by(|a, b| a == b) {
                let (header, start) = (slices[0], end);
                end += slices.len() as u64 * SLICE_SIZE;
                if header == 0 {
                    continue;
                }
                match self.live_size(header, start, end) {
                    // An empty page could be released, so keeping it counts as use.
                    Some(0) => {}
                    Some(live) => {
                        usage.live += live;
                        usage.fragmentation += self.resident_size(start, end).saturating_sub(live);
                        valid_count += 1;
                    }
                    None => invalid_count += 1,
                }
            }
        }
        // The node keeps running, so a few pages change while they are read.
        assert!(valid_count > 2 * invalid_count, "mimalloc's layout has changed");
        usage
    }

    /// `None` unless the header describes a page in this range.
    fn live_size(&self, header: u64, start: u64, end: u64) -> Option<u64> {
        let words = read_words(&self.memory, header, 8);
        let [used, capacity, reserved] = [words[5], words[7], words[7] >> 16].map(|it| it & 0xffff);
        let (first_block, block_size) = (words[1], words[4]);
        let is_valid = (start..end).contains(&first_block)
            && (used..=reserved).contains(&capacity)
            && reserved > 0
            && block_size > 0;
        is_valid.then(|| used * block_size)
    }

    fn resident_size(&self, start: u64, end: u64) -> u64 {
        let (first, count) = (start / self.os_page_size, (end - start) / self.os_page_size);
        let entries = read_words(&self.residency, 8 * first, count);
        // The flags for a present and a swapped page.
        entries.iter().filter(|entry| *entry >> 62 != 0).count() as u64 * self.os_page_size
    }
}

/// Returns zeros for memory that has been unmapped meanwhile.
fn read_words(file: &File, offset: u64, count: u64) -> Vec<u64> {
    let mut bytes = vec![0; 8 * usize::try_from(count).unwrap()];
    if file.read_exact_at(&mut bytes, offset).is_err() {
        bytes.fill(0);
    }
    bytes.as_chunks().0.iter().copied().map(u64::from_ne_bytes).collect()
}

fn leading_hex(text: &str) -> u64 {
    u64::from_str_radix(text.split([' ', '-']).next().unwrap(), 16).unwrap()
}
