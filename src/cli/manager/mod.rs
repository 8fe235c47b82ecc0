//! `jindou manager`: access to the manager's web UI and message trace (docs/operate/manager.md).

mod trace;

use std::{env, io::Write, path::Path};

use anstream::eprintln;
use anyhow::Context as _;
use clap::{Args, Subcommand};
use serde::Deserialize;

pub use self::trace::TraceArgs;
use super::cluster::{AdminClient, local_url};
use crate::config::{self, Config, Sources};

/// Where a command without settings finds the API.
const DEFAULT_URL: &str = "http://127.0.0.1:5001";

/// Log in to the manager, or trace a message.
#[derive(Args, Clone, Debug)]
pub struct ManagerArgs {
    /// HTTP API URL of any node [default: httpAddr of the local configuration]
    #[arg(long, value_name = "URL", global = true)]
    pub server: Option<String>,

    /// Manager token; prefer WK_MANAGERTOKEN or WK_MANAGERTOKEN_FILE, which other local users cannot see
    #[arg(long, value_name = "TOKEN", global = true)]
    pub token: Option<String>,

    /// Subcommand to run
    #[command(subcommand)]
    pub command: ManagerCommand,
}

/// The subcommands of `jindou manager`.
#[derive(Clone, Debug, Subcommand)]
pub enum ManagerCommand {
    /// Print a link that opens the manager as an administrator
    ///
    /// The link lasts five minutes and works at any manager address of the cluster. Run the command on a node, as root or the node's user, or pass the manager token.
    Login,
    /// Find a message, and say what became of it for a recipient
    ///
    /// Prints the matching messages and rejected sends, each with one sentence and its evidence.
    Trace(TraceArgs),
}

/// The response of POST /manager/link.
#[derive(Deserialize)]
struct Link {
    url: String,
}

/// Runs a command and writes its output to `out`.
///
/// # Errors
/// The server is unreachable or rejects the request.
pub fn run(args: &ManagerArgs, sources: &Sources, out: &mut dyn Write) -> anyhow::Result<()> {
    let (url, token) = (args.server.as_deref(), args.token.as_deref());
    let server = AdminClient::resolve(url, token, || Ok(config::load(sources)?))?;
    match &args.command {
        ManagerCommand::Login => login(&server, out),
        ManagerCommand::Trace(args) => trace::run(&server, args, out),
    }
}

fn login(server: &AdminClient, out: &mut dyn Write) -> anyhow::Result<()> {
    let Link { url } = serde_json::from_str(&server.request("POST", "/manager/link", "{}")?)
        .context("POST /manager/link: invalid response")?;
    eprintln!(
        "Open this link within five minutes. If you reach the manager at another address, replace the part before /web."
    );
    Ok(writeln!(out, "{}", url.escape_debug())?)
}

/// The command line that prints a link for this node, from any directory and without its variables.
pub fn login_command(config: &Config, sources: &Sources) -> String {
    let program = env::current_exe().unwrap_or_else(|_| "jindou".into());
    format!("{} manager login{}", shell_word(&program), login_options(config, sources))
}

fn login_options(config: &Config, sources: &Sources) -> String {
    // The file may hold the manager token, which is not read with --server.
    let file = sources.file.as_ref().filter(|_| config.admission.manager_token.is_some());
    let url = local_url(&config.listen.http);
    match file.and_then(|file| file.canonicalize().ok()) {
        Some(file) => format!(" --config {}", shell_word(&file)),
        None if url == DEFAULT_URL => String::new(),
        None => format!(" --server {}", shell_word(url.as_ref())),
    }
}

/// Quotes a word for a shell, if necessary.
fn shell_word(word: &Path) -> String {
    let text = word.to_string_lossy();
    if text.chars().all(|it| it.is_alphanumeric() || "/._-:".contains(it)) {
        return text.into_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::config::tests::config;

    #[test]
    fn printed_command_finds_the_node() {
        let file = tempfile::Builder::new().prefix("it's ").tempfile().unwrap();
        let sources = Sources { file: Some(file.path().to_owned()), ..Sources::default() };
        let options = |settings| login_options(&config(settings, &[]), &sources);
        assert_eq!(options(""), "");
        assert_eq!(options("httpAddr: ':81'"), " --server http://127.0.0.1:81");
        assert_eq!(options("httpAddr: '[::]:81'"), " --server 'http://[::1]:81'");
        let with_token = options("managerToken: t");
        assert!(with_token.starts_with(" --config '/") && with_token.contains(r"it'\''s "));
    }
}
