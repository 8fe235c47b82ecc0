//! Divides any workload among threads and machines. The command's own thread is the coordinator: it
//! measures the server and writes the report. Each generator thread runs one [`Part`] of the load.
//! They exchange the same JSON messages whether the part is local or an agent relays them.
//!
//! ```text
//!  coordinator                        agent
//!      │ ◄──────── nonces ────────►    │
//!      │ ── Version ─────────────────► │
//!      │ ◄──── GetTime, Time ─────►    │ adopts the coordinator's clock
//!      │ ── Start ───────────────────► │ starts its parts
//!      │ ◄─── ToParts, FromPart ──►    │
//!      │ ── close ───────────────────► │ stops them
//! ```

mod agent;
mod coordinator;
mod link;
mod part;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use agent::agent;
pub use agent::serve;
pub(crate) use coordinator::Fleet;
pub(crate) use part::{Part, share};

/// Both sides derive the load from the arguments, so they must be the same release.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (agent protocol 2)");
/// Round trips to measure an agent's clock offset. The fastest one is used.
const CLOCK_SAMPLES: usize = 8;

/// A part's index, and its JSON message or its error.
type Event = (usize, Result<String, String>);

/// A message between coordinator and agent.
#[derive(Serialize, Deserialize)]
enum ControlMessage {
    /// Its encoding and that of `Failed` never change, so that any two releases can report a mismatch.
    #[serde(rename = "Begin")]
    Version(Vec<String>),
    Failed(String),
    GetTime,
    Time(Duration),
    Start(Job),
    ToParts(String),
    FromPart(Event),
}

/// The parts that one machine runs.
#[derive(Serialize, Deserialize)]
struct Job {
    /// The arguments after `jindou bench`.
    argv: Vec<String>,
    run: u64,
    machine: usize,
    threads: usize,
}

/// CPU usage and saturation of one generator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Generator {
    /// The agent's address.
    pub(crate) name: String,
    pub(crate) cores: f64,
    /// The reason this generator may be the bottleneck.
    pub(crate) limit: Option<String>,
}
