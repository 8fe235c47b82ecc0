//! HTTP building blocks shared by all handlers: request and response types, errors, query strings,
//! compression, static files and time formats.

pub(crate) mod error_code;
pub(crate) mod gzip;
pub(crate) mod query;
pub(crate) mod response;
pub(crate) mod static_file;
pub(crate) mod time;
pub(crate) mod types;
