//! Cluster-wide plugin installation (docs/plugins.md#installing). The upload is streamed to disk,
//! renamed into place, and sent to every peer in chunks. Each node decides whether to accept it.

use futures::{StreamExt as _, TryStreamExt as _, future::join_all, stream};
use jindou_core::id::NodeId;
use serde::{Deserialize, Serialize};

use crate::{
    api::{Api, Call},
    plan::plan_act,
    reports::{NodeError, Report},
    response::{ApiResult, Refusal, value},
    settings::PluginUploads,
};

/// The maximum plugin size in bytes.
pub const PLUGIN_SIZE_MAX: u64 = 256 << 20;
/// Chunks are small because shards process them, which delays other work.
pub const PLUGIN_PIECE_SIZE: usize = 64 << 10;
/// The error for an oversized plugin.
pub const PLUGIN_TOO_LARGE: &str = "plugin exceeds the 256 MiB limit";
/// The maximum file name length, within the limit of most file systems.
const NAME_SIZE_MAX: usize = 200;
/// Chunks in flight per peer.
const PIECES_MAX: usize = 4;
/// Attempts per step if a peer does not respond.
const TRIES: usize = 10;

const BAD_NAME: &str =
    "file must be a name of letters, digits, dots, - and _ that ends in .wkp and has no path";
const OFF: &str = "plugin uploads are disabled: plugin.uploadOn is false";
const OF_NODES_OFF: &str =
    "plugins from peers are rejected: neither cluster.secret nor cluster.tls is set";

/// A completely received file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upload {
    /// Identifies the file until it is installed.
    pub id: u64,
    pub size: u64,
    /// Its digest, in hexadecimal.
    pub sha256: String,
}

/// One step of installing a plugin on a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InstallStep {
    /// Writes a base64 chunk at an offset. The first chunk creates the file. Idempotent.
    Put { id: u64, file: String, offset: u64, content: String },
    /// Renames the complete file into place. Idempotent.
    Place { id: u64, size: u64 },
    /// Releases the upload, deleting the file unless it was placed.
    End { id: u64 },
}

#[derive(Serialize)]
struct InstalledJson<'a> {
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
pub(crate) fn check(api: &Api, call: &Call) -> Result<(), Refusal> {
    if api.settings.plugin_uploads == PluginUploads::Off {
        return Err(Refusal::Rule(OFF));
    }
    if !is_plugin_name(call.query.text("file")) {
        return Err(Refusal::Rule(BAD_NAME));
    }
    if call.query.unsigned("size") > PLUGIN_SIZE_MAX {
        return Err(Refusal::Rule(PLUGIN_TOO_LARGE));
    }
    Ok(())
}

/// POST /plugin/install, after the upload is received.
pub(crate) async fn install(api: &Api, call: &Call) -> ApiResult {
    check(api, call)?;
    if let Some(answer) = plan_act(call) {
        return answer;
    }
    let upload = call.upload.clone().ok_or(Refusal::Rule("no file was uploaded"))?;
    let upload = upload.map_err(Refusal::Told)?;
    let file = call.query.text("file");
    let id = upload.id;
    let installed = install_everywhere(api, file, &upload).await;
    // Remove the temporary file if it was not placed.
    let _ = api.node.install(InstallStep::End { id }).await;
    installed
}

async fn install_everywhere(api: &Api, file: &str, upload: &Upload) -> ApiResult {
    let (own, Upload { id, size, sha256 }) = (api.settings.node, upload);
    let view = api.node.cluster().await.map_err(Refusal::Told)?;
    let placed = api.node.install(InstallStep::Place { id: *id, size: *size }).await;
    placed.map_err(Refusal::Told)?;
    let others = view.nodes.iter().map(|node| node.id).filter(|node| *node != own);
    let told = others.map(|node| async move { (node, bring(api, node, file, upload).await) });
    let told = join_all(told).await;
    let (mut nodes, mut errors) = (vec![own.0], Vec::new());
    for (node, told) in told {
        match told {
            Ok(()) => nodes.push(node.0),
            Err(msg) => errors.push(NodeError::new(node, msg)),
        }
    }
    nodes.sort_unstable();
    Ok(value(&InstalledJson { file, size: *size, sha256, nodes, errors }))
}

/// Sends the file to a peer and installs it there.
async fn bring(api: &Api, node: NodeId, file: &str, upload: &Upload) -> Result<(), String> {
    let (id, size) = (upload.id, upload.size);
    let put = |offset| async move {
        let content = api.node.uploaded(id, offset).await?;
        tell(api, node, InstallStep::Put { id, file: file.to_owned(), offset, content }).await
    };
    let brought = async {
        // The peer accepts or rejects the file on the first chunk.
        put(0).await?;
        let rest = (0..size).step_by(PLUGIN_PIECE_SIZE).skip(1).map(put);
        stream::iter(rest).buffer_unordered(PIECES_MAX).try_collect::<()>().await?;
        tell(api, node, InstallStep::Place { id, size }).await
    };
    let brought = brought.await;
    // Frees the peer for another upload. If this is lost, an idle timeout does.
    api.node.reports(Some(node), as_report(InstallStep::End { id })).await;
    brought
}

fn as_report(step: InstallStep) -> String {
    // Serializing a query cannot fail.
    serde_json::to_string(&Report::Install(step)).unwrap_or_default()
}

/// Runs a step on a peer. Steps are idempotent, so it retries if there is no response.
async fn tell(api: &Api, node: NodeId, step: InstallStep) -> Result<(), String> {
    let asked = as_report(step);
    let mut why = String::new();
    for _ in 0..TRIES {
        match api.node.reports(Some(node), asked.clone()).await.pop() {
            None => return Err("node not found".to_owned()),
            Some((_, Err(text))) => why = text,
            Some((_, Ok(text))) => {
                let told = serde_json::from_str::<Result<(), String>>(&text);
                return told.map_err(|error| error.to_string())?;
            }
        }
    }
    Err(why)
}

/// Handles a peer's install step. Only authenticated peers are trusted.
pub(crate) async fn answer(api: &Api, step: InstallStep) -> Result<(), String> {
    match api.settings.plugin_uploads {
        PluginUploads::Off => Err(OFF.to_owned()),
        PluginUploads::OfManagers => Err(OF_NODES_OFF.to_owned()),
        PluginUploads::OfNodesToo => api.node.install(step).await,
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
    fn a_node_takes_programs_of_others_only_if_it_can_know_them() {
        for (uploads, why) in [
            (PluginUploads::Off, OFF),
            (PluginUploads::OfManagers, OF_NODES_OFF),
            // The step reaches the mock node, which has no disk.
            (PluginUploads::OfNodesToo, "this node can't install plugins"),
        ] {
            let fixture = Fixture::configured(
                |_, _| Reply::Done,
                |_, settings| settings.plugin_uploads = uploads,
            );
            let told = block_on(fixture.api.report(&as_report(InstallStep::End { id: 1 })));
            let told: Result<(), String> = serde_json::from_str(&told.unwrap()).unwrap();
            assert_eq!(told, Err(why.to_owned()));
        }
    }

    #[test]
    fn a_file_is_named_as_a_plugin_and_leads_nowhere_else() {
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
