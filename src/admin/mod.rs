//! `jindou cluster`: what an operator asks of a running cluster, over the HTTP API of one node
//! (docs/http-api.md#cluster).
//!
//! It knows the routes and nothing of the node that answers them, so it works from any machine that
//! reaches one.

mod args;
mod cluster_info;
mod fork;
mod verify;
mod wait;

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use jindou_bench::http::Api;
use serde::Deserialize;

pub use args::{ClusterArgs, ClusterCommand};
use cluster_info::{ClusterInfo, Node, Recovery};

use crate::config::{self, Config, ListenAddr, Sources};
use crate::trust;

/// How often to look whether a removed node is gone.
const PAUSE: Duration = Duration::from_secs(1);
/// How many looks in a row may fail: a node that restarts is away for that long.
const FAILURES_MAX: u32 = 30;
/// How many slots without a leader to name.
const NAMED_MAX: usize = 20;

/// Carries out a command, and writes what an operator wants to read to `out`.
///
/// # Errors
/// The server can't be reached or refuses; for `status`: a slot has no leader.
pub fn run(args: &ClusterArgs, sources: &Sources, out: &mut dyn Write) -> anyhow::Result<()> {
    let from_environment = std::env::var("WK_MANAGERTOKEN").ok();
    let server = Server::find(args, from_environment, || Ok(config::load(sources)?))?;
    server.carry_out(&args.command, out, PAUSE)
}

/// Which server to ask, and the token that opens it.
#[derive(Debug, PartialEq, Eq)]
struct Server {
    url: String,
    token: Option<String>,
}

/// An error as the API words it.
#[derive(Deserialize)]
struct Refusal {
    msg: String,
}

/// What `/health` answers when not all is well.
#[derive(Deserialize)]
struct Unhealthy {
    message: String,
}

impl Server {
    /// Arguments win over the environment, that over the settings. Settings are only read for the
    /// node on this machine: their token must not go to a server that somebody typed.
    fn find(
        args: &ClusterArgs,
        from_environment: Option<String>,
        load: impl FnOnce() -> anyhow::Result<Config>,
    ) -> anyhow::Result<Server> {
        let given = args.token.clone().or(from_environment);
        let given = given.filter(|token| !token.trim().is_empty());
        if let Some(url) = &args.server {
            return Ok(Server { url: url.clone(), token: given });
        }
        let config = load().context("no --server is given, and the settings can't be read")?;
        let of_settings = || {
            let token = config.admission.manager_token.as_ref();
            token.map(|token| token.reveal().to_owned())
        };
        Ok(Server { url: local(&config.listen.http), token: given.or_else(of_settings) })
    }

    fn carry_out(
        &self,
        command: &ClusterCommand,
        out: &mut dyn Write,
        pause: Duration,
    ) -> anyhow::Result<()> {
        match command {
            ClusterCommand::Status => self.status(out),
            ClusterCommand::Wait { stable, timeout } => {
                let [stable, timeout] = [*stable, *timeout].map(Duration::from_secs);
                self.wait_until_stable(stable, timeout, out, pause)
            }
            ClusterCommand::Move { slot, from, to } => {
                let body = format!(r#"{{"migrate_from":{from},"migrate_to":{to}}}"#);
                self.ask("POST", &format!("/cluster/slots/{slot}/migrate"), &body)?;
                writeln!(
                    out,
                    "slot {slot} moves from node {from} to node {to}; `jindou cluster status` \
                     counts it as moving until it is there"
                )?;
                Ok(())
            }
            ClusterCommand::Drain { node } => {
                self.ask("POST", &format!("/cluster/nodes/{node}/drain"), "{}")?;
                let cluster_info = self.wait_until_others_lead((*node).into(), out, pause)?;
                let halted = cluster_info.halted_without((*node).into());
                // A script must not go on to stop it.
                ensure!(
                    halted == 0,
                    "node {node} leads nothing; do not stop it: {halted} slots would lose their \
                     majority and take no writes"
                );
                ensure!(
                    !cluster_info.metadata_needs((*node).into()),
                    "node {node} leads nothing; do not stop it: the metadata group would lose its quorum"
                );
                writeln!(
                    out,
                    "node {node} leads nothing and may be stopped; `jindou cluster resume {node}` \
                     gives it its share again"
                )?;
                Ok(())
            }
            ClusterCommand::Resume { node } => {
                self.ask("POST", &format!("/cluster/nodes/{node}/resume"), "{}")?;
                writeln!(out, "node {node} gets its share to lead again")?;
                Ok(())
            }
            ClusterCommand::Remove { node, no_wait } => {
                self.ask("POST", &format!("/cluster/nodes/{node}/remove"), "{}")?;
                writeln!(
                    out,
                    "node {node} is being removed; this goes on by itself, `jindou cluster keep \
                     {node}` takes it back"
                )?;
                if *no_wait {
                    return Ok(());
                }
                self.wait_until_gone((*node).into(), out, pause)
            }
            ClusterCommand::Keep { node } => {
                self.ask("POST", &format!("/cluster/nodes/{node}/keep"), "{}")?;
                writeln!(out, "node {node} stays")?;
                Ok(())
            }
            ClusterCommand::Replace { node, addr } => {
                let body = serde_json::json!({ "addr": addr }).to_string();
                self.ask("POST", &format!("/cluster/nodes/{node}/replace"), &body)?;
                writeln!(
                    out,
                    "node {node} is from now on expected at {addr}. Start it there with \
                     WK_CLUSTER_NODEID={node}; an empty data directory is filled by the others"
                )?;
                Ok(())
            }
            ClusterCommand::Verify { slot } => self.verify(*slot, out, pause),
            ClusterCommand::Confirm { node } => self.confirm(*node, out),
            ClusterCommand::ResolveFork { keep } => self.resolve_fork(*keep, out, pause),
            ClusterCommand::Recover { node } => {
                let body = serde_json::json!({ "node": node }).to_string();
                let answer = self.ask("POST", "/cluster/recover", &body)?;
                let recovery: Recovery = serde_json::from_str(&answer)
                    .context("POST /cluster/recover: not what was expected")?;
                recovery.show(*node, out)?;
                Ok(())
            }
        }
    }

    fn status(&self, out: &mut dyn Write) -> anyhow::Result<()> {
        let cluster_info = self.cluster_info().map_err(|error| match self.complaint() {
            Some(complaint) => anyhow!("{error:#}: {complaint}"),
            None => error,
        })?;
        cluster_info.show(out)?;
        ensure!(
            cluster_info.diverged.is_empty(),
            "history fork: nodes {:?} have diverged from this node; see `jindou cluster resolve-fork --help`",
            cluster_info.diverged
        );
        if let Some(missing) = cluster_info.missing() {
            bail!("{}", missing.escape_debug());
        }
        let without = cluster_info.without_leader();
        if without.is_empty() {
            let problem = cluster_info.unavailable().or_else(|| cluster_info.low_disk());
            return problem.map_or(Ok(()), |text| Err(anyhow!(text)));
        }
        let mut named: Vec<_> = without.iter().take(NAMED_MAX).map(u16::to_string).collect();
        if without.len() > NAMED_MAX {
            named.push("…".to_owned());
        }
        bail!("slots without a leader ({}): {}", without.len(), named.join(", "))
    }

    /// What `/health` says is wrong: a node without a cluster names there whom it waits for.
    fn complaint(&self) -> Option<String> {
        let (status, text) = self.api(None).ask("GET", "/health", "").ok()?;
        let health = serde_json::from_str::<Unhealthy>(&text).ok().filter(|_| status != 200)?;
        Some(health.message.escape_debug().to_string())
    }

    /// Looks until others lead all slots, and tells what is left. Gives the cluster as it is then.
    fn wait_until_others_lead(
        &self,
        node: u64,
        out: &mut dyn Write,
        pause: Duration,
    ) -> anyhow::Result<ClusterInfo> {
        let (mut was_drained, mut told) = (false, None);
        self.follow("the draining", pause, |cluster_info| {
            let is_drained = cluster_info.node(node).is_some_and(Node::is_drained);
            ensure!(
                is_drained || !was_drained,
                "node {node} is drained no longer: somebody has resumed or removed it"
            );
            was_drained = is_drained;
            let Some(left) = cluster_info.left_to_drain(node) else {
                return Ok(Some(cluster_info));
            };
            if told.as_ref() != Some(&left) {
                writeln!(out, "{left}")?;
                out.flush()?;
                told = Some(left);
            }
            Ok(None)
        })
    }

    /// Looks until a node that is leaving is no member any more, and tells how far it is.
    fn wait_until_gone(
        &self,
        node: u64,
        out: &mut dyn Write,
        pause: Duration,
    ) -> anyhow::Result<()> {
        let (mut was_leaving, mut told) = (false, None);
        self.follow("the removal", pause, |cluster_info| {
            let Some(member) = cluster_info.node(node) else {
                writeln!(out, "node {node} is removed: it can be stopped")?;
                return Ok(Some(()));
            };
            if was_leaving && !member.is_leaving() {
                bail!("node {node} stays: somebody took its removal back");
            }
            was_leaving = was_leaving || member.is_leaving();
            let share = cluster_info.share(node);
            if told.replace(share) != Some(share) {
                writeln!(out, "node {node} still {share}")?;
                out.flush()?;
            }
            Ok(None)
        })
    }

    /// Looks at the cluster again and again until `look` has found what it waits for.
    fn follow<T>(
        &self,
        what: &str,
        pause: Duration,
        mut look: impl FnMut(ClusterInfo) -> anyhow::Result<Option<T>>,
    ) -> anyhow::Result<T> {
        let mut failures = 0;
        loop {
            match self.cluster_info() {
                Ok(cluster_info) => {
                    failures = 0;
                    if let Some(found) = look(cluster_info)? {
                        return Ok(found);
                    }
                }
                Err(error) if failures == FAILURES_MAX => {
                    return Err(error.context(format!(
                        "{what} goes on, but this server does not tell how far it is; ask \
                         another node with `jindou cluster status --server URL`"
                    )));
                }
                Err(_) => failures += 1,
            }
            std::thread::sleep(pause);
        }
    }

    fn cluster_info(&self) -> anyhow::Result<ClusterInfo> {
        let text = self.ask("GET", "/cluster/info", "")?;
        let cluster_info: ClusterInfo =
            serde_json::from_str(&text).context("GET /cluster/info: not what was expected")?;
        // A cluster without slots must not look as if all was well.
        ensure!(!cluster_info.is_empty(), "GET /cluster/info: it tells of no nodes or no slots");
        Ok(cluster_info)
    }

    /// Its URL, for messages.
    fn shown(&self) -> String {
        config::without_secrets(&self.url)
    }

    fn api(&self, token: Option<&str>) -> Api {
        Api::trusting(trust::system(), &self.url, token)
    }

    /// The body of an answer with status 200; every other one is an error in plain words.
    fn ask(&self, method: &str, path: &str, body: &str) -> anyhow::Result<String> {
        let (status, text) = self
            .api(self.token.as_deref())
            .ask(method, path, body)
            .with_context(|| format!("{} does not answer; --server names another", self.shown()))?;
        match status {
            200 => Ok(text),
            401 => bail!(
                "the server wants its manager token: --token or WK_MANAGERTOKEN (the settings' \
                 managerToken)"
            ),
            403 => bail!(
                "no managerToken is set there, so the server takes changes from its own machine \
                 only, of its own user and root: run this there as one of them, or set one"
            ),
            404 => bail!("{} has no {path}: it is no Jindou with a cluster", self.shown()),
            _ => match serde_json::from_str::<Refusal>(&text) {
                Ok(refusal) => bail!("refused: {}", refusal.msg.escape_debug()),
                Err(_) => bail!("{method} {path} answered {status}"),
            },
        }
    }
}

/// The URL at which a listener is reached from its own machine.
fn local(listener: &ListenAddr) -> String {
    let port = listener.port;
    match listener.host.as_str() {
        "" | "0.0.0.0" => format!("http://127.0.0.1:{port}"),
        "::" => format!("http://[::1]:{port}"),
        _ => format!("http://{listener}"),
    }
}

#[cfg(test)]
mod tests;
