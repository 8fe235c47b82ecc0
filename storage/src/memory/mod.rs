//! In-memory storage for tests and the simulator, which controls fsync completion and power loss.

mod log;
mod state;

pub use log::MemoryLog;
pub use state::MemoryState;
