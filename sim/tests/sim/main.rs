//! Tests that run whole clusters in the simulator (docs/internals/simulator.md).

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

mod cut_off;
mod flapping;
mod forced_recovery;
mod healing;
mod injected_bugs;
mod integrity;
mod links;
mod probe;
mod regressions;
mod replay;
mod seeds;
mod upgrade_hold;
mod upgrades;
