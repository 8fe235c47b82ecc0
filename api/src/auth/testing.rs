//! Credentials for tests.
#![expect(clippy::unwrap_used, reason = "tests")]

use super::{
    ManagerUser, OperatorCredential, Permission,
    jwt::{Claims, password_fingerprint, sign},
};
use crate::auth::secret::Secret;

/// A user with all permissions.
pub(crate) fn admin() -> ManagerUser {
    let all = Permission { resource: "*".to_owned(), actions: "*".to_owned() };
    ManagerUser { name: "admin".to_owned(), password: Secret::new("x"), permissions: vec![all] }
}

/// A valid login token for that user.
pub(crate) fn admin_token() -> String {
    let (key, user) = (Secret::new("drawn"), admin());
    let pwd = password_fingerprint(key.reveal(), &user.name, user.password.reveal()).unwrap();
    let (iss, username, jti) = (String::new(), user.name, String::new());
    sign(&Claims { iss, exp: i64::MAX, iat: 0, username, pwd, jti }, key.reveal()).unwrap()
}

/// The credential of a node that listens on a public address.
pub(crate) fn operator() -> OperatorCredential {
    OperatorCredential::new(([192, 0, 2, 1], 5001).into(), [7; 32], "/data".as_ref())
}
