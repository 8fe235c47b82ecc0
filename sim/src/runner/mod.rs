//! Generates, runs, traces and shrinks simulation cases.

pub mod case;
pub mod marks;
pub mod run;
pub mod script;
pub mod shrink;
pub mod sweep;
pub mod trace;
