//! The HTTP API and the manager.

mod backpressure;
mod browser;
mod change_routes;
mod command_messages;
mod conversations;
mod large_datasets;
mod metrics_history;
mod routes;
mod streams;
mod stress_test;
