//! Normalizes advertised and outbound addresses. Unambiguous mistakes are corrected and others are
//! reported, because a client sent to `<your-ip>` only sees a failed connection.

use std::net::Ipv6Addr;

/// The address format that a setting expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// A host without a port.
    Host,
    /// `host:port`.
    HostPort,
    /// A URL, with its default scheme.
    Url(&'static str),
}

/// A normalized address and the corrections applied. Corrections never quote the address: URLs may
/// contain tokens.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mended {
    pub(super) text: String,
    pub(super) done: Vec<&'static str>,
}

/// The host of an unusable address, and the reason.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Unreachable {
    pub(super) host: String,
    pub(super) why: &'static str,
}

const QUOTES: &[char] =
    &['"', '\'', '`', '“', '”', '„', '‘', '’', '«', '»', '「', '」', '＂', '＇'];
const PLACEHOLDER: &str = "unfilled placeholder";

/// Validates and normalizes an address.
pub(super) fn read(written: &str, form: Form) -> Result<Mended, Unreachable> {
    let mut done = Vec::new();
    let trimmed = written.trim();
    let mut text = trimmed.trim_matches(QUOTES).trim().to_owned();
    if text != trimmed {
        done.push("removed the surrounding quotes");
    }
    if text.contains(['：', '／']) {
        text = text.replace('：', ":").replace('／', "/");
        done.push("replaced full-width punctuation with ASCII");
    }
    let (scheme, rest) = match text.split_once("://") {
        Some((scheme, rest)) => (Some(scheme.to_ascii_lowercase()), rest),
        None => (None, text.as_str()),
    };
    let cut = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(cut);
    let (host, port) = split(authority.rsplit_once('@').map_or(authority, |(_, at)| at));
    if let Some(why) = why_unreachable(host, port) {
        return Err(Unreachable { host: host.to_owned(), why });
    }
    if has_stand_in(host) {
        done.push("the host looks like a placeholder; using it unchanged");
    }
    let text = match form {
        Form::Host => host.to_owned(),
        Form::HostPort if port.is_none() => {
            return Err(Unreachable { host: host.to_owned(), why: "the port is missing" });
        }
        Form::HostPort => authority.to_owned(),
        Form::Url(usual) => {
            let scheme = match (scheme.as_deref(), usual) {
                (Some("http"), "ws") => "ws",
                (Some("https"), "ws" | "wss") => "wss",
                (Some(scheme), _) => scheme,
                (None, _) => {
                    done.push("added the missing scheme");
                    usual
                }
            };
            format!("{scheme}://{authority}{path}")
        }
    };
    Ok(Mended { text, done })
}

/// Splits `host:port` or `[v6]:port`; the port is optional.
fn split(authority: &str) -> (&str, Option<&str>) {
    if let Some((host, port)) = authority.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return (host, port.strip_prefix(':'));
    }
    match authority.split_once(':') {
        // More colons: an IPv6 address without brackets.
        Some((host, port)) if !port.contains(':') => (host, Some(port)),
        _ => (authority, None),
    }
}

fn why_unreachable(host: &str, port: Option<&str>) -> Option<&'static str> {
    if host.is_empty() {
        return Some("the host is missing");
    }
    if host.contains(['<', '>', '{', '}', '$', '%']) || is_stand_in(host) {
        return Some(PLACEHOLDER);
    }
    if host.parse::<Ipv6Addr>().is_ok_and(|ip| ip.is_unspecified()) || host == "0.0.0.0" {
        return Some("a wildcard address is valid only for listening");
    }
    let is_name = |c: char| c.is_alphanumeric() || matches!(c, '.' | '-' | '_');
    if !host.chars().all(is_name) && host.parse::<Ipv6Addr>().is_err() {
        return Some("not a host name");
    }
    match port {
        Some(port) if port.parse::<u16>().unwrap_or(0) == 0 => Some("invalid port"),
        _ => None,
    }
}

/// Whether a host is a placeholder from an example: `your-server-ip`, `xxx.xxx.xxx.xxx`,
/// `SERVER_IP` or Chinese text. A dotted name may be a real domain, whatever words it contains.
fn is_stand_in(host: &str) -> bool {
    if host.contains('.') {
        return is_masked(host);
    }
    let is_variable = host.contains('_') && !host.contains(|c: char| c.is_ascii_lowercase());
    !host.is_ascii()
        || (is_variable && host.contains(|c: char| c.is_ascii_uppercase()))
        || has_stand_in(host)
        || host.eq_ignore_ascii_case("ip")
}

/// Whether the host contains a typical placeholder word.
fn has_stand_in(host: &str) -> bool {
    let mut words = host.split(['.', '-', '_', ' ']);
    words.any(|word| word.eq_ignore_ascii_case("your") || (word.len() > 1 && is_x(word)))
}

/// Whether all labels of a host, or some octets of an IPv4 address, consist of `x`.
fn is_masked(host: &str) -> bool {
    let is_number = |label: &str| !label.is_empty() && label.bytes().all(|b| b.is_ascii_digit());
    let labels: Vec<&str> = host.split('.').collect();
    let x_count = labels.iter().filter(|label| is_x(label)).count();
    let number_count = labels.iter().filter(|label| is_number(label)).count();
    x_count == labels.len() || (x_count > 0 && x_count + number_count == 4 && labels.len() == 4)
}

fn is_x(label: &str) -> bool {
    !label.is_empty() && label.bytes().all(|byte| byte.eq_ignore_ascii_case(&b'x'))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn what_is_certain_is_mended() {
        for (written, form, wanted) in [
            ("1.2.3.4:5100", Form::HostPort, "1.2.3.4:5100"),
            ("\"1.2.3.4:5100\"", Form::HostPort, "1.2.3.4:5100"),
            ("tcp://im.example.com:5100/", Form::HostPort, "im.example.com:5100"),
            ("“im.example.com：5100”", Form::HostPort, "im.example.com:5100"),
            ("[2001:db8::1]:5100", Form::HostPort, "[2001:db8::1]:5100"),
            ("im.example.com:5200", Form::Url("ws"), "ws://im.example.com:5200"),
            ("'ws://im.example.com:5200'", Form::Url("ws"), "ws://im.example.com:5200"),
            ("https://im.example.com/ws", Form::Url("ws"), "wss://im.example.com/ws"),
            (
                "back-end:8090/v1/webhook?a=b",
                Form::Url("http"),
                "http://back-end:8090/v1/webhook?a=b",
            ),
            ("https://u:p@h/x", Form::Url("http"), "https://u:p@h/x"),
            ("http://1.2.3.4", Form::Host, "1.2.3.4"),
            ("2001:db8::1", Form::Host, "2001:db8::1"),
            ("消息.中国", Form::Host, "消息.中国"),
        ] {
            assert_eq!(read(written, form).unwrap().text, wanted, "{written}");
        }
        let done = |written| read(written, Form::Url("http")).unwrap().done.len();
        assert_eq!((done("http://a:1"), done("a:1"), done("\"a:1\"")), (0, 1, 2));
    }

    #[test]
    fn what_nobody_can_be_reached_at_is_told() {
        for written in [
            "<your-ip>:5100",
            "${EXTERNAL_IP}:5100",
            "$IP:5100",
            "{{ ip }}:5100",
            "your_server_ip:5100",
            "xxx.xxx.xxx.xxx:5100",
            "x.x.x.x:5100",
            "xx.xx.xx.xx:11110",
            "xxx.xxx.xxx.xx:5100",
            "192.168.1.xxx:5100",
            "SERVER_IP:5100",
            "服务器IP:5100",
            "0.0.0.0:5100",
            "1.2.3.4",
            ":5100",
            "1.2.3.4:port",
            "1.2.3.4 :5100",
        ] {
            assert!(read(written, Form::HostPort).is_err(), "{written}");
        }
        for real in ["xxl-job:80", "my_host:80", "yourself.io:80", "X-1:80", "h:80"] {
            assert!(read(real, Form::HostPort).is_ok(), "{real}");
        }
        for real in ["static.1.2.3.4.clients.your-server.de", "chat.example.xxx", "im.your.org"] {
            let read = read(&format!("wss://{real}:5210"), Form::Url("wss")).unwrap();
            assert_eq!((read.text, read.done.len()), (format!("wss://{real}:5210"), 1));
        }
        assert_eq!(read("ws://<ip>:1", Form::Url("ws")).unwrap_err().why, PLACEHOLDER);
    }
}
