//! Cluster-wide plugin installation (docs/develop/plugins.md#installing). The upload is streamed to disk,
//! renamed into place, and sent to every peer in chunks. Each node decides whether to accept it.

use futures::{StreamExt as _, TryStreamExt as _, future::join_all, stream};
use jindou_core::model::id::NodeId;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    cluster::peer_query::{NodeError, PeerQuery},
    manager::dry_run::dry_run_action,
    node::plugin::{InstallStep, Upload},
    protocol::response::{ApiError, ApiResult, json_response},
    request::ApiRequest,
    settings::PluginUploads,
    state::ApiState,
};

/// The maximum plugin size in bytes.
pub const PLUGIN_SIZE_MAX: u64 = 256 << 20;
/// Chunks are small because shards process them, which delays other work.
pub const PLUGIN_CHUNK_SIZE: usize = 64 << 10;
/// The error for an oversized plugin.
pub const PLUGIN_TOO_LARGE: &str = "plugin exceeds the 256 MiB limit";
/// The maximum file name length, within the limit of most file systems.
const NAME_SIZE_MAX: usize = 200;
/// Chunks in flight per peer.
const CHUNKS_IN_FLIGHT_MAX: usize = 4;
/// Attempts per step if a peer does not respond.
const TRIES: usize = 10;

const BAD_NAME: &str =
    "file must be a name of letters, digits, dots, - and _ that ends in .wkp and has no path";
const UPLOADS_DISABLED: &str = "plugin uploads are disabled: plugin.uploadOn is false";
const PEER_UPLOADS_DISABLED: &str =
    "plugins from peers are rejected: neither cluster.secret nor cluster.tls is set";

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "InstalledPlugin")]
pub(crate) struct InstalledPluginJson<'a> {
    file: &'a str,
    size: u64,
    sha256: &'a str,
    /// The nodes that installed it.
    nodes: Vec<u64>,
    errors: Vec<NodeError>,
}

/// Whether this is a valid plugin file name, which rules out path traversal.
#[must_use]
pub fn is_plugin_name(file: &str) -> bool {
    let is_plain = |c: u8| c.is_ascii_alphanumeric() || b".-_".contains(&c);
    file.len() <= NAME_SIZE_MAX
        && file.strip_suffix(".wkp").is_some_and(|name| !name.is_empty())
        && !file.starts_with('.')
        && file.bytes().all(is_plain)
}

/// Validates an upload before its body is read.
pub(crate) fn check(api: &ApiState, req: &ApiRequest) -> Result<(), ApiError> {
    if api.settings.plugin_uploads == PluginUploads::Off {
        return Err(ApiError::Static(UPLOADS_DISABLED));
    }
    if !is_plugin_name(req.query.text("file")) {
        return Err(ApiError::Static(BAD_NAME));
    }
    if req.query.unsigned("size") > PLUGIN_SIZE_MAX {
        return Err(ApiError::Static(PLUGIN_TOO_LARGE));
    }
    Ok(())
}

/// POST /plugin/install, after the upload is received.
pub(crate) async fn install(api: &ApiState, req: &ApiRequest) -> ApiResult {
    check(api, req)?;
    if let Some(response) = dry_run_action(req) {
        return response;
    }
    let upload = req.upload.clone().ok_or(ApiError::Static("no file was uploaded"))?;
    let upload = upload.map_err(ApiError::Other)?;
    let file = req.query.text("file");
    let id = upload.id;
    let installed = install_everywhere(api, file, &upload).await;
    // Remove the temporary file if it was not placed.
    let _ = api.node.install(InstallStep::End { id }).await;
    installed
}

async fn install_everywhere(api: &ApiState, file: &str, upload: &Upload) -> ApiResult {
    let (own, Upload { id, size, sha256 }) = (api.settings.node, upload);
    let view = api.node.cluster().await.map_err(ApiError::Other)?;
    let committed = api.node.install(InstallStep::Place { id: *id, size: *size }).await;
    committed.map_err(ApiError::Other)?;
    let others = view.nodes.iter().map(|node| node.id).filter(|node| *node != own);
    let result =
        others.map(|node| async move { (node, install_on_peer(api, node, file, upload).await) });
    let result = join_all(result).await;
    let (mut nodes, mut errors) = (vec![own.0], Vec::new());
    for (node, result) in result {
        match result {
            Ok(()) => nodes.push(node.0),
            Err(msg) => errors.push(NodeError::new(node, msg)),
        }
    }
    nodes.sort_unstable();
    Ok(json_response(&InstalledPluginJson { file, size: *size, sha256, nodes, errors }))
}

/// Sends the file to a peer and installs it there.
async fn install_on_peer(
    api: &ApiState,
    node: NodeId,
    file: &str,
    upload: &Upload,
) -> Result<(), String> {
    let (id, size) = (upload.id, upload.size);
    let put = |offset| async move {
        let content = api.node.read_upload_chunk(id, offset).await?;
        send_step(api, node, InstallStep::Put { id, file: file.to_owned(), offset, content }).await
    };
    let transfer = async {
        // The peer accepts or rejects the file on the first chunk.
        put(0).await?;
        let rest = (0..size).step_by(PLUGIN_CHUNK_SIZE).skip(1).map(put);
        stream::iter(rest).buffer_unordered(CHUNKS_IN_FLIGHT_MAX).try_collect::<()>().await?;
        send_step(api, node, InstallStep::Place { id, size }).await
    };
    let transfer = transfer.await;
    // Frees the peer for another upload. If this is lost, an idle timeout does.
    api.node.query_peers(Some(node), encode_step(InstallStep::End { id })).await;
    transfer
}

fn encode_step(step: InstallStep) -> String {
    // Serializing a query cannot fail.
    serde_json::to_string(&PeerQuery::Install(step)).unwrap_or_default()
}

/// Runs a step on a peer. Steps are idempotent, so it retries if there is no response.
async fn send_step(api: &ApiState, node: NodeId, step: InstallStep) -> Result<(), String> {
    let request = encode_step(step);
    let mut reason = String::new();
    for _ in 0..TRIES {
        match api.node.query_peers(Some(node), request.clone()).await.pop() {
            None => return Err("node not found".to_owned()),
            Some((_, Err(text))) => reason = text,
            Some((_, Ok(text))) => {
                let result = serde_json::from_str::<Result<(), String>>(&text);
                return result.map_err(|error| error.to_string())?;
            }
        }
    }
    Err(reason)
}

/// Handles a peer's install step. Only authenticated peers are trusted.
pub(crate) async fn handle_peer_request(api: &ApiState, step: InstallStep) -> Result<(), String> {
    match api.settings.plugin_uploads {
        PluginUploads::Off => Err(UPLOADS_DISABLED.to_owned()),
        PluginUploads::FromManagers => Err(PEER_UPLOADS_DISABLED.to_owned()),
        PluginUploads::FromManagersAndPeers => api.node.install(step).await,
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use futures::executor::block_on;
    use jindou_core::request::Reply;

    use super::*;
    use crate::testing::Fixture;

    #[test]
    fn peer_installs_require_peer_authentication() {
        for (uploads, reason) in [
            (PluginUploads::Off, UPLOADS_DISABLED),
            (PluginUploads::FromManagers, PEER_UPLOADS_DISABLED),
            // The step reaches the mock node, which has no disk.
            (PluginUploads::FromManagersAndPeers, "this node can't install plugins"),
        ] {
            let fixture = Fixture::configured(
                |_, _| Reply::Done,
                |_, settings| settings.plugin_uploads = uploads,
            );
            let result =
                block_on(fixture.api.handle_peer_query(&encode_step(InstallStep::End { id: 1 })));
            let result: Result<(), String> = serde_json::from_str(&result.unwrap()).unwrap();
            assert_eq!(result, Err(reason.to_owned()));
        }
    }

    #[test]
    fn plugin_file_names_are_validated() {
        for good in ["a.wkp", "wk.plugin.hello-linux-amd64.wkp", "A_1.wkp"] {
            assert!(is_plugin_name(good), "{good}");
        }
        let long = format!("{}.wkp", "a".repeat(200));
        for bad in [
            "",
            ".wkp",
            ".a.wkp",
            "a",
            "a.wkp.exe",
            "../a.wkp",
            "a/b.wkp",
            "a b.wkp",
            "é.wkp",
            "a\0.wkp",
            &long,
        ] {
            assert!(!is_plugin_name(bad), "{bad:?}");
        }
    }
}
