//! Certificate expiry and reload metrics.

use prometheus::Opts;

use super::scrape::{Kind::Gauge, Scrape};
use crate::CertificateStats;

pub(super) fn put(page: &Scrape, stats: &CertificateStats) -> prometheus::Result<()> {
    let expiry = Opts::new(
        "jindou_tls_certificate_expiry_timestamp_seconds",
        "Unix time at which the certificate in use expires, or 0 if none is configured.",
    );
    for (name, time) in [
        ("client", stats.client_expiry),
        ("cluster", stats.cluster_expiry),
        ("cluster_ca", stats.cluster_ca_expiry),
    ] {
        page.put(expiry.clone().const_label("certificate", name), Gauge, time)?;
    }
    let help = "1 while certificate files are rejected and the previous ones stay in use.";
    page.put(Opts::new("jindou_tls_reload_failed", help), Gauge, u64::from(stats.reload_failed))
}
