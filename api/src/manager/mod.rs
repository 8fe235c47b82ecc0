//! Authentication and authorization: manager logins, their tokens, and route permissions
//! (docs/settings.md#manager-users).
//!
//! ```text
//! POST /manager/login ─► rate_limit ─► users ─► jwt::sign
//! other requests      ─► jwt::verify ─► Caller ─► permissions ─► handler
//! ```

mod attempts;
mod caller;
mod jwt;
mod login;
mod logout;
mod pages;
mod rights;
mod users;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub use self::{
    attempts::AuthAttempts,
    login::LoginSettings,
    users::{ManagerUser, Permission},
};
pub(crate) use self::{
    caller::{AuthError, Caller, TOKEN, client_ip},
    login::{LoginBody, login},
    logout::logout,
    pages::page,
    rights::{Access, CONTENTS, Permissions, VIEW},
};
