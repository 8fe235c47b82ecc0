//! Authentication and authorization: manager logins, their tokens, and route permissions
//! (docs/operate/configuration.md#manager-users).
//!
//! ```text
//! POST /manager/login ─► rate_limit ─► users ─► jwt::sign
//! other requests      ─► jwt::verify ─► Caller ─► permissions ─► handler
//! ```

mod authenticate;
mod caller;
pub(crate) mod crypto_provider;
mod jwt;
mod login;
mod logout;
mod permissions;
mod rate_limit;
mod rotation;
pub(crate) mod secret;
mod settings;
mod users;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub use self::{
    authenticate::client_ip,
    rate_limit::AuthAttempts,
    rotation::{PreviousSecret, PreviousSecrets},
    settings::LoginSettings,
    users::{ManagerUser, Permission},
};
pub(crate) use self::{
    authenticate::{AuthError, TOKEN},
    caller::Caller,
    login::{LoginBody, LoginJson, login},
    logout::logout,
    permissions::{Access, BACKUP, CHANNELS, CONTENTS, RETENTION, USERS, VIEW},
};
