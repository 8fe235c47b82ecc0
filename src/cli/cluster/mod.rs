//! `jindou cluster`: administers a running cluster through one node's HTTP API
//! (docs/reference/manager-api.md#cluster).
//!
//! It uses only HTTP routes, so it works from any machine that can reach a node.

mod args;
mod fork;
mod recover;
mod removal;
mod status;
mod verify;
mod wait;

use std::{
    io::{self, IsTerminal as _, Write},
    time::Duration,
};

use anyhow::{Context, anyhow, bail, ensure};
pub use args::{ClusterArgs, ClusterCommand};
use jindou_integrations::{api_client::ApiClient, operator, trust_roots};
use serde::Deserialize;
use status::{ClusterInfo, Node};

use crate::config::{self, Config, ListenAddr, Sources};

/// Interval between polls of the cluster state.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive failed polls to tolerate; enough to cover a node restart.
const FAILURES_MAX: u32 = 30;
/// Polls after which a node's failed health probe is no longer attributed to a leader change.
const PROBE_POLLS_MAX: u32 = 5;

/// Runs a command and writes its output to `out`.
///
/// # Errors
/// The server is unreachable or rejects the request; for `status`, a slot has no leader.
pub fn run(args: &ClusterArgs, sources: &Sources, out: &mut dyn Write) -> anyhow::Result<()> {
    let (url, token) = (args.server.as_deref(), args.token.as_deref());
    let server = AdminClient::resolve(url, token, || Ok(config::load(sources)?))?;
    if let ClusterCommand::Remove { node, yes, .. } = args.command {
        let is_interactive = !yes && io::stdin().is_terminal() && io::stdout().is_terminal();
        server.confirm_removal(node, is_interactive.then(|| io::stdin().lock()), out)?;
    }
    server.execute(&args.command, out, POLL_INTERVAL)
}

/// The URL and manager token of the node to contact.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AdminClient {
    pub(crate) url: String,
    pub(crate) token: Option<String>,
}

/// The body of an API error response.
#[derive(Deserialize)]
struct ErrorResponse {
    msg: String,
    /// Absent from a 403 that only says "permission denied".
    code: Option<String>,
}

/// The body of a failing `/health` response.
#[derive(Deserialize)]
struct Unhealthy {
    message: String,
}

impl AdminClient {
    /// The token from a flag or variable overrides the configuration. The configuration is
    /// read only for the local node: its token must not be sent to a server given with `--server`.
    pub(crate) fn resolve(
        server: Option<&str>,
        token: Option<&str>,
        load: impl FnOnce() -> anyhow::Result<Config>,
    ) -> anyhow::Result<AdminClient> {
        let given = token.filter(|token| !token.trim().is_empty()).map(str::to_owned);
        if let Some(url) = server {
            return Ok(AdminClient { url: url.to_owned(), token: given });
        }
        let config = load().context("failed to load the configuration, and --server is not set")?;
        let from_config = || {
            let token = config.admission.manager_token.as_ref();
            token.map(config::Secret::reveal_text)
        };
        Ok(AdminClient { url: local_url(&config.listen.http), token: given.or_else(from_config) })
    }

    fn execute(
        &self,
        command: &ClusterCommand,
        out: &mut dyn Write,
        interval: Duration,
    ) -> anyhow::Result<()> {
        match command {
            ClusterCommand::Status { json } => self.status(*json, out, interval),
            ClusterCommand::Wait { stable, timeout } => {
                self.wait_until_stable(*stable, *timeout, out, interval)
            }
            ClusterCommand::Move { slot, from, to } => {
                let body = format!(r#"{{"migrate_from":{from},"migrate_to":{to}}}"#);
                self.request("POST", &format!("/cluster/slots/{slot}/migrate"), &body)?;
                writeln!(
                    out,
                    "moving slot {slot} from node {from} to node {to}; follow the progress with `jindou cluster status`"
                )?;
                Ok(())
            }
            ClusterCommand::Drain { node } => {
                self.request("POST", &format!("/cluster/nodes/{node}/drain"), "{}")?;
                let cluster_info = self.wait_until_drained((*node).into(), out, interval)?;
                let halted = cluster_info.unavailable_without((*node).into());
                // Fail so that a script does not proceed to stop the node.
                ensure!(
                    halted == 0,
                    "node {node} is drained; do not stop it: {halted} slots would lose quorum and reject writes"
                );
                ensure!(
                    !cluster_info.metadata_needs((*node).into()),
                    "node {node} is drained; do not stop it: the metadata group would lose its quorum"
                );
                writeln!(
                    out,
                    "node {node} is drained and may be stopped; undo with `jindou cluster resume {node}`"
                )?;
                Ok(())
            }
            ClusterCommand::Resume { node } => {
                self.request("POST", &format!("/cluster/nodes/{node}/resume"), "{}")?;
                writeln!(out, "node {node} resumed; it is eligible for leadership again")?;
                Ok(())
            }
            ClusterCommand::Add { node: config::Member { id, addr } } => {
                let body = serde_json::json!({ "addr": addr }).to_string();
                self.request("POST", &format!("/cluster/nodes/{id}/add"), &body)?;
                writeln!(
                    out,
                    "node {id} may join at {addr} within an hour; follow the progress with `jindou cluster status`"
                )?;
                Ok(())
            }
            ClusterCommand::Remove { node, no_wait, .. } => {
                self.request("POST", &format!("/cluster/nodes/{node}/remove"), "{}")?;
                writeln!(
                    out,
                    "removing node {node} in the background; cancel with `jindou cluster keep {node}`"
                )?;
                if *no_wait {
                    return Ok(());
                }
                self.wait_until_removed((*node).into(), out, interval)
            }
            ClusterCommand::Keep { node } => {
                self.request("POST", &format!("/cluster/nodes/{node}/keep"), "{}")?;
                writeln!(out, "node {node} remains a member")?;
                Ok(())
            }
            ClusterCommand::Replace { node, addr } => {
                let body = serde_json::json!({ "addr": addr }).to_string();
                self.request("POST", &format!("/cluster/nodes/{node}/replace"), &body)?;
                writeln!(
                    out,
                    "node {node} is now expected at {addr}. Start it there with WK_CLUSTER_NODEID={node}; an empty data directory is restored from the other nodes"
                )?;
                Ok(())
            }
            ClusterCommand::Unpause { what } => self.unpause(what, out),
            ClusterCommand::Verify { slot } => self.verify(*slot, out, interval),
            ClusterCommand::Confirm { node } => self.confirm(*node, out),
            ClusterCommand::ResolveFork { keep } => self.resolve_fork(*keep, out, interval),
            ClusterCommand::Recover(args) => self.recover(args, out),
        }
    }

    /// Ends a pause, also if the contacted node has yet to learn of it, and lists the others.
    fn unpause(&self, what: &str, out: &mut dyn Write) -> anyhow::Result<()> {
        let paused = self.cluster_info()?.paused;
        self.request("POST", &format!("/cluster/unpause/{what}"), "{}")?;
        if paused.iter().any(|name| name == what) {
            writeln!(out, "{what} resumed")?;
        } else {
            writeln!(out, "no pause of {what} was active")?;
        }
        let others = paused.iter().filter(|name| *name != what);
        for pause in others.filter_map(|name| jindou_api::Pause::from_name(name)) {
            writeln!(out, "PAUSED: {}", pause.advice())?;
        }
        Ok(())
    }

    fn status(&self, json: bool, out: &mut dyn Write, interval: Duration) -> anyhow::Result<()> {
        let fetch = || {
            let fetched = self.request("GET", "/cluster/info", "");
            fetched.and_then(|text| Ok((ClusterInfo::parse(&text)?, text))).map_err(|error| {
                // On a removed node, both end with the same reason.
                let is_new = |text: &String| {
                    !error.to_string().ends_with(
                        text.split_once(": ").map_or(text.as_str(), |(_, reason)| reason),
                    )
                };
                match self.health_problem().filter(is_new) {
                    Some(complaint) => anyhow!("{error:#}: {complaint}"),
                    None => error,
                }
            })
        };
        let (mut cluster_info, mut text) = fetch()?;
        for _ in 0..PROBE_POLLS_MAX {
            if cluster_info.partial_service().is_none() {
                break;
            }
            std::thread::sleep(interval);
            (cluster_info, text) = fetch()?;
        }
        let problem = cluster_info.problem();
        if json {
            let mut fields: serde_json::Map<_, _> = serde_json::from_str(&text)?;
            fields.insert("problem".to_owned(), problem.clone().into());
            writeln!(out, "{}", serde_json::Value::Object(fields))?;
        } else {
            cluster_info.fill_single_node_version(|| self.request("GET", "/varz", "").ok());
            cluster_info.show(out)?;
        }
        problem.map_or(Ok(()), |text| Err(anyhow!(text)))
    }

    /// The problem reported by `/health`. A node that has not joined yet lists the peers it is
    /// waiting for.
    fn health_problem(&self) -> Option<String> {
        let (status, text) = self.api(None).request("GET", "/health", "").ok()?;
        let health = serde_json::from_str::<Unhealthy>(&text).ok().filter(|_| status != 200)?;
        Some(health.message.escape_debug().to_string())
    }

    /// Polls until other nodes lead all slots, printing progress. Returns the final cluster state.
    fn wait_until_drained(
        &self,
        node: u64,
        out: &mut dyn Write,
        interval: Duration,
    ) -> anyhow::Result<ClusterInfo> {
        let (mut was_drained, mut reported) = (false, None);
        self.poll_until("the drain", interval, |cluster_info| {
            let is_drained = cluster_info.node(node).is_some_and(Node::is_drained);
            ensure!(
                is_drained || !was_drained,
                "node {node} is no longer drained: it was resumed or removed"
            );
            was_drained = is_drained;
            let Some(left) = cluster_info.left_to_drain(node) else {
                return Ok(Some(cluster_info));
            };
            if reported.as_ref() != Some(&left) {
                writeln!(out, "{left}")?;
                out.flush()?;
                reported = Some(left);
            }
            Ok(None)
        })
    }

    /// Polls until a leaving node is no longer a member, printing progress.
    fn wait_until_removed(
        &self,
        node: u64,
        out: &mut dyn Write,
        interval: Duration,
    ) -> anyhow::Result<()> {
        let (mut was_leaving, mut reported) = (false, None);
        self.poll_until("the removal", interval, |cluster_info| {
            let Some(member) = cluster_info.node(node) else {
                writeln!(out, "node {node} was removed and can be stopped")?;
                return Ok(Some(()));
            };
            if was_leaving && !member.is_leaving() {
                bail!("the removal of node {node} was cancelled");
            }
            was_leaving = was_leaving || member.is_leaving();
            let share = cluster_info.load_of(node);
            if reported.replace(share) != Some(share) {
                writeln!(out, "node {node} still {share}")?;
                out.flush()?;
            }
            Ok(None)
        })
    }

    /// Polls the cluster state until `check` returns a value.
    fn poll_until<T>(
        &self,
        operation: &str,
        interval: Duration,
        mut check: impl FnMut(ClusterInfo) -> anyhow::Result<Option<T>>,
    ) -> anyhow::Result<T> {
        let mut failures = 0;
        loop {
            match self.cluster_info() {
                Ok(cluster_info) => {
                    failures = 0;
                    if let Some(found) = check(cluster_info)? {
                        return Ok(found);
                    }
                }
                Err(error) if failures == FAILURES_MAX => {
                    return Err(error.context(format!(
                        "{operation} continues, but this server is not reporting progress; query another node with `jindou cluster status --server URL`"
                    )));
                }
                Err(_) => failures += 1,
            }
            std::thread::sleep(interval);
        }
    }

    fn cluster_info(&self) -> anyhow::Result<ClusterInfo> {
        ClusterInfo::parse(&self.request("GET", "/cluster/info", "")?)
    }

    /// The URL without credentials, for error messages.
    fn redacted_url(&self) -> String {
        config::redact_url(&self.url)
    }

    fn api(&self, token: Option<&str>) -> ApiClient {
        ApiClient::new(trust_roots::system(), &self.url, token)
    }

    /// Returns the body of a 200 response and turns any other status into a readable error.
    pub(super) fn request(&self, method: &str, path: &str, body: &str) -> anyhow::Result<String> {
        let (status, text) =
            self.api(self.token.as_deref()).request(method, path, body).with_context(|| {
                format!("{} is unreachable; select another node with --server", self.redacted_url())
            })?;
        match status {
            200 => Ok(text),
            401 => bail!(
                "the server requires its manager token (managerToken, or the one that `restore --drill` printed): use --token or WK_MANAGERTOKEN"
            ),
            403 => match serde_json::from_str::<ErrorResponse>(&text) {
                Ok(ErrorResponse { msg, code: Some(_) }) => {
                    bail!("request rejected: {}", msg.escape_debug())
                }
                Ok(_) | Err(_) => {
                    bail!("the server accepts this only from local operators: {}", operator::REMEDY)
                }
            },
            404 => bail!(
                "{} has no {path}: not a Jindou cluster node, or an older release",
                self.redacted_url()
            ),
            _ => match serde_json::from_str::<ErrorResponse>(&text) {
                Ok(rejection) => bail!("request rejected: {}", rejection.msg.escape_debug()),
                Err(_) => bail!("{method} {path} returned {status}"),
            },
        }
    }
}

/// The URL for reaching a listener from the same machine.
pub(super) fn local_url(listener: &ListenAddr) -> String {
    let port = listener.port;
    match listener.host.as_str() {
        "" | "0.0.0.0" => format!("http://127.0.0.1:{port}"),
        "::" => format!("http://[::1]:{port}"),
        _ => format!("http://{listener}"),
    }
}

#[cfg(test)]
mod tests;
