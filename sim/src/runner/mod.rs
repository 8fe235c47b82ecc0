//! Generates, runs, traces and shrinks simulation cases.

pub mod case;
pub mod run;
pub mod shrink;
pub mod sweep;
pub mod trace;
