//! Shows whether the previous value of a secret is still in use.

use jindou_core::request::ShardMetrics;
use prometheus::Opts;

use super::scrape::{Kind::Gauge, Scrape};
use crate::auth::PreviousSecrets;

pub(super) fn put(
    page: &Scrape,
    shards: &[ShardMetrics],
    previous: &PreviousSecrets,
) -> prometheus::Result<()> {
    // Superuser logins are authenticated by the shards.
    for shard in shards {
        previous.manager_token.record_use(shard.previous_token_used_ms);
    }
    for (name, secret) in [
        ("managerToken", &previous.manager_token),
        ("metrics.token", &previous.metrics_token),
        ("jwt.secret", &previous.login_key),
        ("cluster.secret", &previous.cluster_secret),
    ] {
        let opts = Opts::new(
            "jindou_previous_secret_last_used_timestamp_seconds",
            "Unix time at which the previous value of a rotated secret was last used, or 0.",
        );
        page.put(opts.const_label("secret", name), Gauge, secret.last_used_s())?;
    }
    Ok(())
}
