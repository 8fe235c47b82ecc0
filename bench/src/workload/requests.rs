//! The `requests` workload: closed-loop HTTP API requests, one in flight per connection.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::{Arc, Barrier, OnceLock},
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use memchr::memmem;
use rustls::{ClientConfig, ClientConnection, StreamOwned, pki_types::ServerName};
use serde_json::{Value, json};

use crate::{
    args::{CommonArgs, RequestsArgs, Route},
    content::payload,
    distributed::{Fleet, Part},
    engine::{nanos, schedule::Window},
    http::{Api, READ_TIMEOUT, authority_of, host_of},
    report::{
        self, Report, RequestsMeasurement,
        progress::{Progress, ProgressLine},
    },
    stats::latency::{Latency, Summary},
    workload::setup::{api, create_group, run_parallel},
};

/// Maximum response size in bytes.
const RESPONSE_SIZE_MAX: usize = 64 << 20;
/// Initial size of the read buffer, which grows for larger responses.
const READ_SIZE: usize = 64 << 10;
/// Stored messages of each channel that is read.
const HISTORY_COUNT: usize = 60;
/// Messages per page.
const PAGE_COUNT: usize = 50;
/// How long sent messages may take to appear in a page.
const STORE_TIME_MAX: Duration = Duration::from_secs(10);
const STORE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A blocking socket, with or without TLS.
trait Socket: Read + Write + Send {}

impl<T: Read + Write + Send> Socket for T {}

/// A keep-alive HTTP connection with reusable buffers.
pub(crate) struct Connection {
    socket: Box<dyn Socket>,
    /// Headers sent with every request.
    headers: String,
    request: Vec<u8>,
    received: Vec<u8>,
}

/// A response with a status other than 200.
#[derive(Debug, thiserror::Error)]
#[error("{path} returned {status}: {body}")]
pub(crate) struct StatusError {
    path: String,
    pub(crate) status: u16,
    /// The start of the body, if it arrived with the head.
    body: String,
}

impl StatusError {
    /// Whether flow control rejected the request, so that it had no effect.
    pub(crate) fn is_overload(&self) -> bool {
        matches!(self.status, 429 | 503)
    }
}

/// The request that one connection repeats.
struct RequestTemplate {
    path: &'static str,
    /// Body fragments, joined by a unique ID for each request.
    body: Vec<String>,
    /// A substring of every valid response.
    expected: String,
}

/// Runs the workload.
pub(crate) fn requests(args: &RequestsArgs) -> anyhow::Result<Report> {
    let RequestsArgs { common, route, connections, channels, size, warmup, duration } = args;
    let mut fleet = Fleet::start(common, Instant::now(), 1, *connections, "answered")?;
    fleet.collect::<()>()?;
    fleet.broadcast(&())?;
    let (before, after) = (fleet.usage()?, fleet.usage()?);
    let (mut latency, mut bytes, mut elapsed) = (Latency::new()?, 0, Duration::ZERO);
    for (parts, time) in fleet.collect::<(Vec<(Latency, u64)>, Duration)>()? {
        parts.iter().try_for_each(|part| latency.merge(&part.0))?;
        bytes += parts.iter().map(|part| part.1).sum::<u64>();
        elapsed = elapsed.max(time);
    }
    let title = format!(
        "requests   {} on {}, {connections} connections, one request in flight each",
        route.path(),
        common.http()
    );
    let settings = json!({
        "workload": "requests",
        "route": route.path(),
        "target": common.http(),
        "connections": connections,
        "channels": channels,
        "size": size,
        "warmup_s": warmup.as_secs_f64(),
        "duration_s": duration.as_secs_f64(),
    });
    let requested =
        RequestsMeasurement { latency: latency.summary(), bytes, elapsed, before, after };
    Ok(report::requests(title, settings, common, &requested))
}

pub(crate) fn generate(args: &RequestsArgs, part: &Part) -> anyhow::Result<()> {
    let RequestsArgs { common, route, channels, size, warmup, duration, .. } = args;
    let connections = part.share(args.connections).len();
    let run = part.run.wrapping_add(part.index as u64);
    let templates = match route {
        Route::Sync => conversations(common, connections, *channels, *size, run)?,
        Route::History => histories(common, connections, *size, run)?,
        Route::Send => sends(common, connections, run),
        Route::First => first_messages(common, connections),
        Route::Commands => commands(common, connections, *size, run)?,
    };
    let authorities: Vec<String> = common.all_http().map(authority_of).collect::<Result<_, _>>()?;
    let token = common.manager_token.as_deref();
    part.send(&());
    part.recv::<()>()?;
    let start = OnceLock::new();
    let before = OnceLock::new();
    let after = OnceLock::new();
    let barrier = Barrier::new(templates.len());
    let work: Vec<(usize, RequestTemplate)> = templates.into_iter().enumerate().collect();
    let live = ProgressLine::if_terminal(work.len(), work.len(), "answered");
    let parts = run_parallel(&work, |_, (index, template)| -> anyhow::Result<(Latency, u64)> {
        let connected = Connection::open(
            authorities.get(index % authorities.len()).map_or("", String::as_str),
            token,
        );
        barrier.wait();
        let mut connection = connected?;
        let start: Instant = *start.get_or_init(Instant::now);
        let (begin, end) = (start + *warmup, start + *warmup + *duration);
        let (mut latency, mut bytes) = (Latency::new()?, 0u64);
        if let Some(live) = &live {
            live.begin(Window::new(0, *warmup, *duration));
        }
        for number in 0u64.. {
            let sent_at = Instant::now();
            if sent_at >= end || common.is_stopped() {
                break;
            }
            if sent_at >= begin {
                before.get_or_init(|| (sent_at, part.mark()));
            }
            let mut body = template.body.join(&format!("{run:x}-{index}-{number}"));
            if matches!(route, Route::Send | Route::First) {
                body = with_content(&body, *size);
            }
            let response = connection.request(template.path, &body)?;
            ensure!(
                memmem::find(response, template.expected.as_bytes()).is_some(),
                "unexpected response from {}: {}",
                template.path,
                String::from_utf8_lossy(response.get(..200).unwrap_or(response)),
            );
            if let Some(live) = &live {
                let progress = || {
                    let Summary { count, p50, p99, .. } = latency.summary();
                    Progress { done: count, errors: 0, p50: p50 / 1000, p99: p99 / 1000 }
                };
                live.update(*index, nanos(start.elapsed()), progress);
            }
            if sent_at >= begin {
                latency.record(u64::try_from(sent_at.elapsed().as_nanos()).unwrap_or(u64::MAX));
                bytes += u64::try_from(response.len()).unwrap_or(0);
            }
        }
        after.get_or_init(|| (Instant::now(), part.mark()));
        Ok((latency, bytes))
    })?;
    drop(live);
    let (began, _) = before.get().cloned().context("nothing was measured")?;
    let (ended, _) = after.get().cloned().context("nothing was measured")?;
    part.send(&(parts, ended.saturating_duration_since(began)));
    Ok(())
}

/// Creates users with `channels` conversations of one message each.
fn conversations(
    common: &CommonArgs,
    connections: usize,
    channels: usize,
    size: usize,
    run: u64,
) -> anyhow::Result<Vec<RequestTemplate>> {
    let api = api(common);
    let uids: Vec<String> =
        (0..connections).map(|i| format!("{}-s{run:x}-{i}", common.prefix)).collect();
    for index in 0..channels {
        let group = format!("{}-s{run:x}-g{index}", common.prefix);
        create_group(&api, &group, &uids)?;
        send(&api, (&group, 2), size)?;
    }
    let template = |uid: String| RequestTemplate {
        path: "/conversation/sync",
        body: vec![
            format!(r#"{{"uid":"{uid}","version":0,"last_msg_seqs":"","msg_count":1,"x":""#),
            r#""}"#.to_owned(),
        ],
        expected: "\"recents\":[{".to_owned(),
    };
    Ok(uids.into_iter().map(template).collect())
}

/// Populates channels whose history is then read.
fn histories(
    common: &CommonArgs,
    connections: usize,
    size: usize,
    run: u64,
) -> anyhow::Result<Vec<RequestTemplate>> {
    let api = api(common);
    let template = |i: usize| {
        let group = format!("{}-h{run:x}-{i}", common.prefix);
        let reader = format!("{group}-reader");
        create_group(&api, &group, std::slice::from_ref(&reader))?;
        let mut newest = String::new();
        for _ in 0..HISTORY_COUNT {
            newest = send(&api, (&group, 2), size)?;
        }
        let head = format!(
            r#"{{"login_uid":"{reader}","channel_id":"{group}","channel_type":2,"limit":{PAGE_COUNT},"x":""#
        );
        page_template(&api, "/channel/messagesync", head, &newest)
    };
    (0..connections).map(template).collect()
}

/// Direct messages within fixed pairs.
fn sends(common: &CommonArgs, connections: usize, run: u64) -> Vec<RequestTemplate> {
    let template = |i: usize| {
        let uid = format!("{}-p{run:x}-{i}", common.prefix);
        RequestTemplate {
            path: "/message/send",
            body: vec![format!(
                r#"{{"header":{{"red_dot":1}},"from_uid":"{uid}","channel_id":"{uid}-peer","channel_type":1}}"#
            )],
            expected: "\"message_id\":".to_owned(),
        }
    };
    (0..connections).map(template).collect()
}

/// Direct messages that each have a new sender and a new recipient.
fn first_messages(common: &CommonArgs, connections: usize) -> Vec<RequestTemplate> {
    let prefix = &common.prefix;
    let template = |_| RequestTemplate {
        path: "/message/send",
        body: vec![
            format!(r#"{{"header":{{"red_dot":1}},"from_uid":"{prefix}-f"#),
            format!(r#"","channel_id":"{prefix}-t"#),
            r#"","channel_type":1}"#.to_owned(),
        ],
        expected: "\"message_id\":".to_owned(),
    };
    (0..connections).map(template).collect()
}

/// Creates users with missed command messages, which are fetched but never acknowledged.
fn commands(
    common: &CommonArgs,
    connections: usize,
    size: usize,
    run: u64,
) -> anyhow::Result<Vec<RequestTemplate>> {
    let api = api(common);
    let template = |i: usize| {
        let uid = format!("{}-m{run:x}-{i}", common.prefix);
        let send = || send_with(&api, &json!({ "sync_once": 1 }), (&uid, 1), size);
        let oldest = send()?;
        for _ in 1..HISTORY_COUNT {
            send()?;
        }
        let head = format!(r#"{{"uid":"{uid}","limit":{PAGE_COUNT},"x":""#);
        page_template(&api, "/message/sync", head, &oldest)
    };
    (0..connections).map(template).collect()
}

/// Waits for a full page with the message `required`, and returns a read that must keep returning
/// that page's last message. A cluster of v2.2.5 stores messages after its response, and not always
/// in order.
fn page_template(
    api: &Api,
    path: &'static str,
    head: String,
    required: &str,
) -> anyhow::Result<RequestTemplate> {
    let (body, began) = (vec![head, r#""}"#.to_owned()], Instant::now());
    loop {
        let (_, text) = api.request("POST", path, &body.concat())?;
        let response: Value = serde_json::from_str(&text).unwrap_or_default();
        let messages = response.get("messages").unwrap_or(&response);
        let last = messages.get(PAGE_COUNT - 1).and_then(|last| last.get("client_msg_no"));
        if let Some(expected) = last.and_then(Value::as_str)
            && text.contains(required)
        {
            return Ok(RequestTemplate { path, body, expected: expected.to_owned() });
        }
        ensure!(
            began.elapsed() < STORE_TIME_MAX,
            "{path} returns fewer than {PAGE_COUNT} messages, or lacks {required}"
        );
        std::thread::sleep(STORE_POLL_INTERVAL);
    }
}

/// Stores a message in the channel with this ID and type, and returns its `client_msg_no`.
fn send(api: &Api, channel: (&str, u8), size: usize) -> anyhow::Result<String> {
    send_with(api, &json!({ "red_dot": 1 }), channel, size)
}

fn send_with(
    api: &Api,
    header: &Value,
    (channel_id, channel_type): (&str, u8),
    size: usize,
) -> anyhow::Result<String> {
    let (number, payload) = payload::for_http(size);
    let body: Value = json!({
        "header": header,
        "from_uid": "somebody",
        "channel_id": channel_id,
        "channel_type": channel_type,
        "client_msg_no": number.as_str(),
        "payload": payload,
    });
    api.post("/message/send", &body).context("store a message")?;
    Ok(number.as_str().to_owned())
}

/// Adds a new `client_msg_no` and payload to a non-empty JSON object.
pub(crate) fn with_content(object: &str, size: usize) -> String {
    let (number, payload) = payload::for_http(size);
    let members = object.strip_suffix('}').unwrap_or(object);
    format!(r#"{members},"client_msg_no":"{}","payload":"{payload}"}}"#, number.as_str())
}

impl Connection {
    pub(crate) fn open(authority: &str, token: Option<&str>) -> anyhow::Result<Self> {
        let auth_header = token.map(|token| format!("token: {token}\r\n")).unwrap_or_default();
        Ok(Self::new(connect(authority)?, authority, &auth_header))
    }

    /// Opens a connection that uses a manager's bearer token.
    pub(crate) fn open_manager(authority: &str, login: &str) -> anyhow::Result<Self> {
        Ok(Self::new(connect(authority)?, authority, &format!("Authorization: Bearer {login}\r\n")))
    }

    /// Opens an HTTPS connection, by default to port 443.
    pub(crate) fn open_tls(authority: &str, config: &Arc<ClientConfig>) -> anyhow::Result<Self> {
        let host = host_of(authority);
        let address = if host == authority { format!("{host}:443") } else { authority.to_owned() };
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())
            .with_context(|| format!("invalid TLS server name {host}"))?;
        let session = ClientConnection::new(Arc::clone(config), name)?;
        Ok(Self::new(StreamOwned::new(session, connect(&address)?), authority, ""))
    }

    /// `auth_header` is a complete header line, or empty.
    fn new(socket: impl Socket + 'static, authority: &str, auth_header: &str) -> Self {
        let headers =
            format!("Host: {authority}\r\nContent-Type: application/json\r\n{auth_header}");
        let (socket, received) = (Box::new(socket), vec![0; READ_SIZE]);
        Self { socket, headers, request: Vec::new(), received }
    }

    /// A header of the last response.
    pub(crate) fn header(&self, name: &str) -> Option<String> {
        let end = memmem::find(&self.received, b"\r\n\r\n")?;
        field(&String::from_utf8_lossy(self.received.get(..end)?), name).map(str::to_owned)
    }

    /// Sends a GET, or a POST if `body` is not empty. Returns the body of a 200 response.
    pub(crate) fn request(&mut self, path: &str, body: &str) -> anyhow::Result<&[u8]> {
        self.request_with("", path, body)
    }

    /// Like [`Self::request`], with further header lines.
    pub(crate) fn request_with(
        &mut self,
        more: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<&[u8]> {
        let Self { socket, headers, request, received } = self;
        request.clear();
        let (method, size) = (if body.is_empty() { "GET" } else { "POST" }, body.len());
        write!(
            request,
            "{method} {path} HTTP/1.1\r\n{headers}{more}Content-Length: {size}\r\n\r\n{body}"
        )?;
        socket.write_all(request)?;
        let (mut filled, mut whole) = (0, None);
        loop {
            if whole.is_none()
                && let Some((status, start, size)) =
                    parse_head(received.get(..filled).unwrap_or_default())?
            {
                if status != 200 {
                    let body = received.get(start..filled.min(start + 200)).unwrap_or_default();
                    let body = String::from_utf8_lossy(body).trim().to_owned();
                    return Err(StatusError { path: path.to_owned(), status, body }.into());
                }
                whole = Some((start, size.map(|size| start + size)));
                received.resize(received.len().max(start + size.unwrap_or(0)), 0);
            }
            let is_last = received.get(..filled).is_some_and(|all| all.ends_with(LAST_CHUNK));
            match whole {
                Some((start, Some(end))) if filled >= end => {
                    return Ok(received.get(start..end).unwrap_or_default());
                }
                Some((start, None)) if is_last => {
                    return Ok(received.get(start..filled).unwrap_or_default());
                }
                Some((_, None)) if filled == received.len() => {
                    ensure!(
                        filled <= RESPONSE_SIZE_MAX,
                        "response too large: more than {filled} bytes"
                    );
                    received.resize(2 * filled, 0);
                }
                _ => {}
            }
            let room = received.get_mut(filled..).unwrap_or_default();
            ensure!(!room.is_empty(), "response headers of {path} are too large");
            let count = crate::http::read(socket, room).context("read the response")?;
            ensure!(count > 0, "the server closed the connection");
            filled += count;
        }
    }
}

fn connect(authority: &str) -> anyhow::Result<TcpStream> {
    let socket = crate::http::connect(authority)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(READ_TIMEOUT))?;
    Ok(socket)
}

/// The value of a header in a response's head.
fn field<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = head.lines().filter_map(|line| line.split_once(':'));
    fields.find(|(own, _)| own.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

/// The terminator of a chunked response. It cannot occur in JSON.
const LAST_CHUNK: &[u8] = b"\r\n0\r\n\r\n";

/// Returns the status, body offset and body size once the head is complete. The size is `None` for
/// a chunked body.
fn parse_head(received: &[u8]) -> anyhow::Result<Option<(u16, usize, Option<usize>)>> {
    let Some(index) = memmem::find(received, b"\r\n\r\n") else {
        return Ok(None);
    };
    let head = String::from_utf8_lossy(received.get(..index).unwrap_or_default());
    let status = head.split_whitespace().nth(1).and_then(|status| status.parse().ok());
    let size: Option<usize> = field(&head, "content-length").and_then(|size| size.parse().ok());
    let is_chunked = field(&head, "transfer-encoding").is_some_and(|how| how == "chunked");
    ensure!(size.is_some() || is_chunked, "response has no Content-Length");
    ensure!(
        size.is_none_or(|size| size <= RESPONSE_SIZE_MAX),
        "response too large: {size:?} bytes"
    );
    Ok(Some((status.context("no HTTP status")?, index + 4, size)))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn parses_response_head() {
        assert_eq!(parse_head(b"HTTP/1.1 200 OK\r\nContent-Le").unwrap(), None);
        let whole = b"HTTP/1.1 200 OK\r\nx: y\r\ncontent-length: 2\r\n\r\n{}";
        assert_eq!(parse_head(whole).unwrap(), Some((200, 46 - 2, Some(2))));
        assert!(parse_head(b"HTTP/1.1 200 OK\r\n\r\n").is_err());
        let chunked = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n";
        assert_eq!(parse_head(chunked).unwrap(), Some((200, 47, None)));
        let large = b"HTTP/1.1 200 OK\r\nContent-Length: 99999999999\r\n\r\n";
        assert!(parse_head(large).is_err());
    }
}
