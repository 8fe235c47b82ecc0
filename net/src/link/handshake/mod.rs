//! Link establishment: dialling, accepting, authentication and admission.

pub(crate) mod acceptor;
pub(crate) mod dial;
pub(crate) mod identity;
