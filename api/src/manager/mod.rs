//! The manager's web UI and handlers: overview, alarms, configuration, search, diagnostics, audit
//! log, backups, dry runs, rooms and load tests.

pub(crate) mod admin_routes;
pub(crate) mod alarms;
pub(crate) mod audit;
pub(crate) mod backups;
pub(crate) mod bans;
pub(crate) mod config;
pub(crate) mod diagnostics;
pub(crate) mod dry_run;
pub(crate) mod load_test;
pub(crate) mod overview;
pub(crate) mod rooms;
pub(crate) mod routes;
pub(crate) mod search;
pub(crate) mod web_ui;
