//! Link establishment: dialling, accepting, authentication and admission.

pub(crate) mod acceptor;
pub(crate) mod authenticate;
pub(crate) mod dial;
pub(crate) mod identity;
pub(crate) mod mailbox;
pub(super) mod secret;
pub(crate) mod validate;
