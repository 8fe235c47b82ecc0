//! Authentication, TLS and hostile input.

mod abusive_clients;
mod blocking;
mod channel_reads;
mod client_defaults;
mod closed_profile;
mod demo;
mod hostile_input;
pub(crate) mod jwt;
mod operators;
mod secrets;
pub(crate) mod tls;
