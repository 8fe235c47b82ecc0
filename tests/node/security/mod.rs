//! Authentication, TLS and hostile input.

mod abusive_clients;
mod blocking;
mod client_defaults;
mod channel_reads;
mod closed_profile;
mod hostile_input;
pub(crate) mod jwt;
mod operators;
mod secrets;
pub(crate) mod tls;
