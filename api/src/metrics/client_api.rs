//! The responses of the client API.

use prometheus::Opts;

use super::scrape::{Kind::Counter, Scrape};
use crate::client::{ClientApiSettings, response::NO_ROUTE};

pub(super) fn put(page: &Scrape, settings: Option<&ClientApiSettings>) -> prometheus::Result<()> {
    let mut counts = settings.map(|settings| settings.limits.counts()).unwrap_or_default();
    // The series that alerts select exist before the first request.
    for status in [404, 429, 503] {
        counts.entry((NO_ROUTE, status)).or_default();
    }
    for ((route, status), count) in counts {
        let help = "Client API responses. Unlisted paths have the route `other`.";
        let opts = Opts::new("jindou_client_api_requests_total", help).const_label("route", route);
        page.put(opts.const_label("status", status.to_string()), Counter, count)?;
    }
    Ok(())
}
