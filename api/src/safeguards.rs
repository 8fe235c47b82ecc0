//! Rejects options that a route lacks, if ignoring them would do something that the caller has ruled
//! out. Other unknown fields are ignored, as in v2.

use memchr::memmem;

use crate::{
    backend::change::error::invalid,
    json::{AnyBody, Raw, body},
    protocol::response::ApiError,
    request::ApiRequest,
};

/// The names of [`Options`].
const NAMES: [&str; 3] = ["dry_run", "for_all", "moderate"];
/// A recall is always for everyone.
const IMPLIED: (&str, &str) = ("/message/revoke", "for_all");

body! {
    /// The checked options, with any value.
    Options { dry_run: Raw, for_all: Raw, moderate: Raw, }
}

/// `declared` is the route's body. No route takes these options from the query string.
pub(crate) fn check(
    path: &str,
    declared: Option<AnyBody>,
    req: &ApiRequest,
) -> Result<(), ApiError> {
    if let Some(name) = NAMES.into_iter().find(|name| is_set(req.query.text(name).as_bytes())) {
        return Err(invalid(format_args!("{name} is not supported as a query parameter")));
    }
    // Searching is much cheaper than parsing the body twice.
    if NAMES.iter().all(|name| memmem::find(&req.body, name.as_bytes()).is_none()) {
        return Ok(());
    }
    // The handler reports a malformed body.
    let Options { dry_run, for_all, moderate } = req.parse_body().unwrap_or_default();
    for (name, Raw(value)) in NAMES.into_iter().zip([dry_run, for_all, moderate]) {
        let is_declared = || declared.is_some_and(|body| body.has_field(name));
        if is_set(&value) && (path, name) != IMPLIED && !is_declared() {
            return Err(invalid(format_args!("this route does not support {name}")));
        }
    }
    Ok(())
}

fn is_set(value: &[u8]) -> bool {
    !matches!(value, b"" | b"0" | b"false")
}
