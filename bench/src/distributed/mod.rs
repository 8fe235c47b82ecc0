//! Distributed load generation: a coordinator starts agents on other machines simultaneously. Each
//! agent uses its own clock, so only durations are merged.
//!
//! ```text
//!  coordinator                        agent
//!      │ ◄──────── nonces ────────►    │
//!      │ ── Begin: the command line ─► │ dials
//!      │ ◄────────────── Connected ─── │
//!      │ ── Go, when all connected ──► │ load
//!      │ ◄──────── Done: all counts ── │
//! ```

mod agent;
mod coordinator;
mod link;

use serde::{Deserialize, Serialize};

use crate::report::Measurement;

pub(crate) use agent::agent;
pub use agent::serve;
pub(crate) use coordinator::coordinate;

/// A message between coordinator and agent.
#[derive(Serialize, Deserialize)]
enum ControlMessage {
    /// The arguments after `jindou bench`.
    Begin(Vec<String>),
    Connected,
    Go,
    Done(Box<Measurement>),
    Failed(String),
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
