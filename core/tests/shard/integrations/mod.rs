//! Tests of the core's side of webhooks, hooks, JWT authentication and the datasource.

mod datasource;
mod hooks;
mod jwt;
mod webhooks;
