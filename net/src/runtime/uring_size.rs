//! Sizes each shard's io_uring.
//!
//! Kernels before 5.12 charge rings to RLIMIT_MEMLOCK unless the process has CAP_IPC_LOCK, and any
//! kernel may lack enough contiguous memory. The size is therefore probed by creating the rings of
//! all shards.

use std::io;

use io_uring::{Builder, IoUring};

/// The size of a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UringSize {
    /// Submission queue entries.
    pub(crate) entry_count: u32,
    /// Completion queue entries before the kernel uses its overflow list. All connections may
    /// become readable at once.
    completion_count: u32,
}

/// From the preferred size down to monoio's minimum.
const SIZES: [UringSize; 3] = [
    UringSize { entry_count: 4096, completion_count: 32_768 },
    UringSize { entry_count: 1024, completion_count: 4096 },
    UringSize { entry_count: 256, completion_count: 512 },
];

impl Default for UringSize {
    fn default() -> Self {
        let [expected, ..] = SIZES;
        expected
    }
}

impl UringSize {
    /// A shard's second ring, for [`crate::client::batch_io`].
    pub(crate) const BATCH: Self = Self { entry_count: 64, completion_count: 128 };

    /// The largest size at which the rings of `count` shards can be allocated.
    pub(crate) fn find(count: u16) -> io::Result<Self> {
        let mut rejected = io::Error::from_raw_os_error(libc::ENOMEM);
        for ring in SIZES {
            match (0..count)
                .flat_map(|_| [ring, Self::BATCH])
                .map(|size| size.build(Builder::build))
                .collect::<io::Result<Vec<IoUring>>>()
            {
                Ok(_) => return Ok(ring),
                Err(error) if error.raw_os_error() == Some(libc::ENOMEM) => rejected = error,
                Err(error) => return Err(error),
            }
        }
        Err(rejected)
    }

    /// Whether this is below the preferred size.
    pub fn is_small(self) -> bool {
        self != Self::default()
    }

    /// Creates a ring with optimization flags, or without them on kernels before 6.0.
    ///
    /// COOP_TASKRUN defers completions to the thread's next system call instead of interrupting it.
    /// That saves 18 % per echo (6.3 to 5.2 µs), because polling for readability produces more
    /// completions than pending reads do. DEFER_TASKRUN must not be set: it stalls all monoio I/O
    /// while any task is runnable.
    pub(crate) fn build<T>(self, make: impl Fn(&Builder, u32) -> io::Result<T>) -> io::Result<T> {
        let mut plain = IoUring::builder();
        plain.setup_cqsize(self.completion_count);
        let mut flagged = plain.clone();
        flagged.setup_coop_taskrun().setup_single_issuer();
        make(&flagged, self.entry_count).or_else(|_| make(&plain, self.entry_count))
    }
}
