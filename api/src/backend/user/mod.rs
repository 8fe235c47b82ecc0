//! Users: their devices, and system accounts.

pub(crate) mod devices;
pub(crate) mod routes;
pub(crate) mod system_accounts;
