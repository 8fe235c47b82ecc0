//! Shard threads, the event loop, the monoio runtime and CPU placement.

pub(crate) mod cpu_affinity;
pub(crate) mod cpu_topology;
pub(crate) mod driver;
pub(crate) mod handle;
pub(crate) mod notify;
pub(crate) mod probe;
pub(crate) mod rt;
pub(crate) mod shard_thread;
pub(crate) mod shutdown;
mod timer;
pub(crate) mod uring_size;
pub(crate) mod wake;
mod yielder;
