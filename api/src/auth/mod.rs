//! Authentication and authorization: manager logins, their tokens, and route permissions
//! (docs/reference/configuration.md#manager-users).
//!
//! ```text
//! POST /manager/login ─► rate_limit ─► users ─► jwt::sign
//! other requests      ─► jwt::verify ─► Caller ─► permissions ─► handler
//! ```

mod authenticate;
mod jwt;
mod login;
mod logout;
mod permissions;
mod rate_limit;
pub(crate) mod secret;
mod users;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub(crate) use self::{
    authenticate::{AuthError, Caller, TOKEN, client_ip},
    login::{LoginBody, login},
    logout::logout,
    permissions::{Access, CONTENTS, Permissions, VIEW},
};
pub use self::{
    login::LoginSettings,
    rate_limit::AuthAttempts,
    users::{ManagerUser, Permission},
};
pub(crate) use crate::manager::web_ui::page;
