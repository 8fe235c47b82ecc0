//! Authentication, TLS and hostile input.

mod abusive_clients;
mod closed_profile;
mod hostile_input;
mod jwt;
mod secrets;
mod tls;
