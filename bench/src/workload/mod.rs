//! The workloads of `jindou bench` and their shared setup.

pub(crate) mod day;
pub(crate) mod idle;
pub(crate) mod manager;
pub(crate) mod messages;
mod mix;
pub(crate) mod neighbours;
pub(crate) mod pairs;
pub(crate) mod populate;
mod population;
pub(crate) mod requests;
mod runner;
pub(crate) mod scale;
pub(crate) mod setup;
pub(crate) mod storm;
pub(crate) mod streams;
