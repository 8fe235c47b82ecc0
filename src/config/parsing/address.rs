//! Normalizes advertised and outbound addresses. Unambiguous mistakes are corrected and others are
//! reported, because a client sent to `<your-ip>` only sees a failed connection.

use std::net::Ipv6Addr;

/// The address format that a setting expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::config) enum AddressFormat {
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
pub(in crate::config) struct Normalized {
    pub(in crate::config) text: String,
    pub(in crate::config) corrections: Vec<&'static str>,
}

/// The host of an unusable address, and the reason.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::config) struct InvalidAddress {
    pub(in crate::config) host: String,
    pub(in crate::config) reason: &'static str,
}

const QUOTES: &[char] =
    &['"', '\'', '`', '“', '”', '„', '‘', '’', '«', '»', '「', '」', '＂', '＇'];
const PLACEHOLDER: &str = "unfilled placeholder";

/// Validates and normalizes an address.
pub(in crate::config) fn normalize(
    input: &str,
    form: AddressFormat,
) -> Result<Normalized, InvalidAddress> {
    let mut corrections = Vec::new();
    let trimmed = input.trim();
    let mut text = trimmed.trim_matches(QUOTES).trim().to_owned();
    if text != trimmed {
        corrections.push("removed the surrounding quotes");
    }
    if text.contains(['：', '／']) {
        text = text.replace('：', ":").replace('／', "/");
        corrections.push("replaced full-width punctuation with ASCII");
    }
    let (scheme, rest) = match text.split_once("://") {
        Some((scheme, rest)) => (Some(scheme.to_ascii_lowercase()), rest),
        None => (None, text.as_str()),
    };
    let cut = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(cut);
    let (host, port) = split(authority.rsplit_once('@').map_or(authority, |(_, at)| at));
    if let Some(reason) = invalid_reason(host, port) {
        return Err(InvalidAddress { host: host.to_owned(), reason });
    }
    if contains_placeholder(host) {
        corrections.push("the host looks like a placeholder; using it unchanged");
    }
    let text = match form {
        AddressFormat::Host => host.to_owned(),
        AddressFormat::HostPort if port.is_none() => {
            return Err(InvalidAddress { host: host.to_owned(), reason: "the port is missing" });
        }
        AddressFormat::HostPort => authority.to_owned(),
        AddressFormat::Url(default_scheme) => {
            let scheme = match (scheme.as_deref(), default_scheme) {
                (Some("http"), "ws") => "ws",
                (Some("https"), "ws" | "wss") => "wss",
                (Some(scheme), _) => scheme,
                (None, _) => {
                    corrections.push("added the missing scheme");
                    default_scheme
                }
            };
            format!("{scheme}://{authority}{path}")
        }
    };
    Ok(Normalized { text, corrections })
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

fn invalid_reason(host: &str, port: Option<&str>) -> Option<&'static str> {
    if host.is_empty() {
        return Some("the host is missing");
    }
    if host.contains(['<', '>', '{', '}', '$', '%']) || is_placeholder(host) {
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
fn is_placeholder(host: &str) -> bool {
    if host.contains('.') {
        return is_masked(host);
    }
    let is_variable = host.contains('_') && !host.contains(|c: char| c.is_ascii_lowercase());
    !host.is_ascii()
        || (is_variable && host.contains(|c: char| c.is_ascii_uppercase()))
        || contains_placeholder(host)
        || host.eq_ignore_ascii_case("ip")
}

/// Whether the host contains a typical placeholder word.
fn contains_placeholder(host: &str) -> bool {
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
    fn corrects_unambiguous_mistakes() {
        for (input, form, expected) in [
            ("1.2.3.4:5100", AddressFormat::HostPort, "1.2.3.4:5100"),
            ("\"1.2.3.4:5100\"", AddressFormat::HostPort, "1.2.3.4:5100"),
            ("tcp://im.example.com:5100/", AddressFormat::HostPort, "im.example.com:5100"),
            ("“im.example.com：5100”", AddressFormat::HostPort, "im.example.com:5100"),
            ("[2001:db8::1]:5100", AddressFormat::HostPort, "[2001:db8::1]:5100"),
            ("im.example.com:5200", AddressFormat::Url("ws"), "ws://im.example.com:5200"),
            ("'ws://im.example.com:5200'", AddressFormat::Url("ws"), "ws://im.example.com:5200"),
            ("https://im.example.com/ws", AddressFormat::Url("ws"), "wss://im.example.com/ws"),
            (
                "back-end:8090/v1/webhook?a=b",
                AddressFormat::Url("http"),
                "http://back-end:8090/v1/webhook?a=b",
            ),
            ("https://u:p@h/x", AddressFormat::Url("http"), "https://u:p@h/x"),
            ("http://1.2.3.4", AddressFormat::Host, "1.2.3.4"),
            ("2001:db8::1", AddressFormat::Host, "2001:db8::1"),
            ("消息.中国", AddressFormat::Host, "消息.中国"),
        ] {
            assert_eq!(normalize(input, form).unwrap().text, expected, "{input}");
        }
        let corrections =
            |input| normalize(input, AddressFormat::Url("http")).unwrap().corrections.len();
        assert_eq!(
            (corrections("http://a:1"), corrections("a:1"), corrections("\"a:1\"")),
            (0, 1, 2)
        );
    }

    #[test]
    fn rejects_unusable_addresses() {
        for input in [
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
            assert!(normalize(input, AddressFormat::HostPort).is_err(), "{input}");
        }
        for real in ["xxl-job:80", "my_host:80", "yourself.io:80", "X-1:80", "h:80"] {
            assert!(normalize(real, AddressFormat::HostPort).is_ok(), "{real}");
        }
        for real in ["static.1.2.3.4.clients.your-server.de", "chat.example.xxx", "im.your.org"] {
            let read = normalize(&format!("wss://{real}:5210"), AddressFormat::Url("wss")).unwrap();
            assert_eq!((read.text, read.corrections.len()), (format!("wss://{real}:5210"), 1));
        }
        assert_eq!(
            normalize("ws://<ip>:1", AddressFormat::Url("ws")).unwrap_err().reason,
            PLACEHOLDER
        );
    }
}
