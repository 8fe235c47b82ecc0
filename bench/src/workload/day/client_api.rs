//! Finds the client API of the server under load.

use anyhow::Context;
use jindou_core::model::id::SYSTEM_UID;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    args::{CommonArgs, DayArgs},
    engine::http_load::{ApiClient, UsersApi},
    http::authority_of,
};

/// The interval at which the sync client pings.
const PING_INTERVAL: std::time::Duration = std::time::Duration::from_secs(25);

/// What the users need to call the client API.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ClientApi {
    /// One per node, separated by commas.
    pub(super) urls: String,
    device_flag: u8,
    /// The content epoch, which edits must name.
    pub(super) epoch: String,
}

/// The response of `/varz/setting`.
#[derive(Deserialize)]
struct Features {
    client_api: Option<Listener>,
}

#[derive(Deserialize)]
struct Listener {
    port: u16,
    tls_on: u8,
    device_flag: u8,
}

impl ClientApi {
    /// The client API that the options or the nodes name; `None` if the users do without.
    pub(super) fn find(args: &DayArgs) -> anyhow::Result<Option<Self>> {
        let common = &args.common;
        if args.no_client_api || !common.knows_http() && args.client_api.is_none() {
            return Ok(None);
        }
        let (mut urls, mut device_flag) = (Vec::new(), 0);
        for (node, url) in common.all_http().enumerate() {
            let Some(listener) = listener(common, node)? else { continue };
            let authority = authority_of(url)?;
            let scheme = if listener.tls_on == 1 { "https" } else { "http" };
            urls.push(format!("{scheme}://{}:{}", crate::http::host_of(&authority), listener.port));
            device_flag = listener.device_flag;
        }
        let urls = args.client_api.clone().unwrap_or_else(|| urls.join(","));
        if urls.is_empty() {
            return Ok(None);
        }
        let users = UsersApi::new(common, &urls)?;
        for (node, url) in urls.split(',').enumerate() {
            // Unlike `/health`, this route does not exist on the backend's port.
            users.client(node).call("/sync.js", "", |_| Ok(())).with_context(|| {
                format!("cannot use the client API at {url} (set --client-api, or --no-client-api)")
            })?;
        }
        Ok(Some(Self { urls, device_flag, epoch: content_epoch(common)? }))
    }

    /// The options with which users connect like the sync client.
    pub(super) fn adapt(&self, common: &CommonArgs) -> CommonArgs {
        let mut adapted = common.clone();
        adapted.rpc = true;
        adapted.device_flag = self.device_flag;
        adapted.ping = common.ping.min(PING_INTERVAL);
        adapted
    }
}

fn listener(common: &CommonArgs, node: usize) -> anyhow::Result<Option<Listener>> {
    let read = |body: &[u8]| Ok(serde_json::from_slice::<Features>(body)?.client_api);
    let result = ApiClient::on_node(common, node)?.call("/varz/setting", "", read);
    result
        .context("cannot tell whether the client API is on (check --http, or add --no-client-api)")
}

fn content_epoch(common: &CommonArgs) -> anyhow::Result<String> {
    let body = json!({ "login_uid": SYSTEM_UID, "channel_id": common.prefix, "channel_type": 2 });
    let mut connection = ApiClient::new(common)?.open()?;
    connection.request("/channel/messagesync", &body.to_string())?;
    connection.header("x-wk-content-epoch").context("the server reports no content epoch")
}
