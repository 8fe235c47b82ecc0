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
mod link;
mod login;
mod logout;
mod operator;
mod permissions;
mod rate_limit;
mod rotation;
pub(crate) mod secret;
mod settings;
mod users;

#[cfg(test)]
mod access_tests;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub use self::{
    authenticate::client_ip,
    operator::OperatorCredential,
    rate_limit::AuthAttempts,
    rotation::{PreviousSecret, PreviousSecrets},
    settings::LoginSettings,
    users::{ManagerUser, Permission},
};
pub(crate) use self::{
    authenticate::{AuthError, FORWARDED_FOR, REAL_IP, TOKEN},
    caller::Caller,
    link::{LinkJson, create_link},
    login::{LoginBody, LoginJson, login},
    logout::logout,
    permissions::{Access, BACKUP, CHANNELS, CONTENTS, RETENTION, USERS, VIEW},
};
