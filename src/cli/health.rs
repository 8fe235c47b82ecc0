//! `jindou health`: the container image's health check (docs/operate/health.md).

use std::io::Write;

use anyhow::{Context as _, ensure};
use jindou_integrations::{api_client::ApiClient, trust_roots};

use super::cluster::AdminClient;
use crate::config::{self, Sources};

/// Requests `/health` from the node that the settings describe, and writes the response to `out`.
///
/// # Errors
/// The node is unreachable or must not receive traffic.
pub fn run(sources: &Sources, out: &mut dyn Write) -> anyhow::Result<()> {
    let config = config::load(sources)?;
    let url = AdminClient::resolve(None, None, || Ok(config))?.url;
    let (status, body) = ApiClient::new(trust_roots::system(), &url, None)
        .request("GET", "/health", "")
        .with_context(|| format!("{url} is unreachable"))?;
    writeln!(out, "{}", body.trim_end())?;
    ensure!(status == 200, "{url}/health returned {status}");
    Ok(())
}
