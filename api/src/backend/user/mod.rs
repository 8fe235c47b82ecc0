//! Users: their devices, and system accounts.

pub(crate) mod devices;
pub(crate) mod system_accounts;
