//! `jindou manager trace`: prints the response of GET /manager/message (docs/operate/manager.md#message-trace).

use std::io::{self, Write};

use anyhow::Context as _;
use clap::{ArgGroup, Args};
use jindou_api::percent_encoded;
use jindou_backup::parse_time;
use serde::Deserialize;

use crate::cli::cluster::AdminClient;

/// The arguments of `jindou manager trace`.
#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("message").required(true).multiple(true).args(["from", "to", "client_msg_no", "message_id"])))]
pub struct TraceArgs {
    /// Sender
    #[arg(long, value_name = "UID")]
    from: Option<String>,

    /// The sender's partner in a direct chat, or a group or other channel
    #[arg(long, value_name = "NAME")]
    to: Option<String>,

    /// Roughly when it was sent, such as '2026-03-01 14:30:00 +0800' or Unix seconds [default: the latest messages]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    time: Option<u64>,

    /// The number that the sender's client gave it
    #[arg(long, value_name = "TEXT")]
    client_msg_no: Option<String>,

    /// Its ID
    #[arg(long, value_name = "ID")]
    message_id: Option<i64>,

    /// The user who misses it [default: the partner in a direct chat]
    #[arg(long, value_name = "UID")]
    recipient: Option<String>,

    /// Print the response as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Deserialize)]
struct Response {
    summary: Answer,
    found: Vec<Attempt>,
    rejected: Vec<Attempt>,
    errors: Vec<String>,
}

/// A stored message or a rejected send.
#[derive(Deserialize)]
struct Attempt {
    message_idstr: String,
    client_msg_no: String,
    channel_id: String,
    from_uid: String,
    timestamp: i64,
    time: String,
    removal: Option<String>,
    answer: Option<Answer>,
}

#[derive(Deserialize)]
struct Answer {
    sentence: Statement,
    evidence: Vec<Statement>,
}

#[derive(Deserialize)]
struct Statement {
    text: String,
}

/// Users choose their names, which must not control the terminal.
fn printable(text: &str) -> String {
    text.replace(char::is_control, "\u{fffd}")
}

impl TraceArgs {
    fn path(&self) -> String {
        let parameters = [
            ("from_uid", self.from.clone()),
            ("channel_id", self.to.clone()),
            ("time", self.time.map(|ms| (ms / 1000).to_string())),
            ("client_msg_no", self.client_msg_no.clone()),
            ("message_id", self.message_id.map(|id| id.to_string())),
            ("uid", self.recipient.clone()),
        ];
        let pair = |(name, value): (&str, Option<String>)| {
            Some(format!("{name}={}", percent_encoded(&value?, "-._~")))
        };
        format!(
            "/manager/message?{}",
            Vec::from_iter(parameters.into_iter().filter_map(pair)).join("&")
        )
    }
}

impl Answer {
    fn show(&self, indent: &str, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{indent}{}", printable(&self.sentence.text))?;
        self.evidence.iter().try_for_each(|it| writeln!(out, "{indent}- {}", printable(&it.text)))
    }
}

impl Attempt {
    fn show(&self, out: &mut dyn Write) -> io::Result<()> {
        let Self { message_idstr: id, client_msg_no: number, channel_id, from_uid, time, .. } =
            self;
        let removal = self.removal.as_ref().map(|state| format!(", {state}")).unwrap_or_default();
        let head = format!(
            "{time} from {from_uid} in {channel_id}: ID {id}, client_msg_no {number}{removal}"
        );
        writeln!(out, "\n{}", printable(&head))?;
        self.answer.as_ref().map_or(Ok(()), |answer| answer.show("  ", out))
    }
}

pub(super) fn run(
    server: &AdminClient,
    args: &TraceArgs,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let text = server.request("GET", &args.path(), "")?;
    if args.json {
        return Ok(writeln!(out, "{text}")?);
    }
    let Response { summary, found, rejected, errors } =
        serde_json::from_str(&text).context("GET /manager/message: invalid response")?;
    summary.show("", out)?;
    errors.iter().try_for_each(|error| writeln!(out, "INCOMPLETE: {}", printable(error)))?;
    let mut attempts = Vec::from_iter(found.iter().chain(&rejected));
    attempts.sort_by_key(|attempt| std::cmp::Reverse(attempt.timestamp));
    attempts.iter().try_for_each(|attempt| attempt.show(out))?;
    if found.iter().any(|message| message.answer.is_none()) {
        writeln!(out, "\nAdd --recipient UID to see what became of a message for one member.")?;
    }
    Ok(())
}
