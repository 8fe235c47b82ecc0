//! The HTTP API and the manager.

mod backpressure;
pub(crate) mod browser;
mod change_routes;
mod channels;
mod client;
mod command_messages;
mod conversations;
mod deduplication;
mod large_datasets;
mod metrics_history;
mod open_api;
mod routes;
mod search;
mod streams;
mod stress_test;
