//! The banner printed on a node's first interactive start, and by `-d`.

use std::{fmt::Write as _, path::Path};

use crate::{
    config::{Config, ListenAddr, Mode},
    logging,
};

/// Formats what this process has warned of. `-d` shows no log, and a terminal buries it in progress lines.
#[must_use]
pub fn warnings(log_dir: &Path) -> String {
    let warnings = logging::recent();
    if warnings.is_empty() {
        return String::new();
    }
    let mut lines = format!("\nWarnings during startup, from the log in {}:\n", log_dir.display());
    for warning in warnings.iter().rev() {
        let _ = writeln!(lines, "  {}", warning.text);
    }
    lines
}

/// Formats the warnings that are known before the node starts, and names the file with the others.
/// A large conversion takes longer than `-d` waits, and only its end finds the users without a token.
#[must_use]
pub fn still_starting(log_dir: &Path, warnings: &[&str]) -> String {
    let mut lines = String::new();
    for warning in warnings {
        let _ = writeln!(lines, "warning: {warning}");
    }
    let log = log_dir.join("warn.log");
    let _ = writeln!(lines, "Once it is ready, read its startup warnings in {}", log.display());
    lines
}

/// Formats the banner. `login` is the command that prints an administrator link.
#[must_use]
pub fn welcome(config: &Config, login: Option<&str>) -> String {
    let login = login.map(|command| {
        format!("To see users and messages in the manager, open the link that this prints:\n  {command}\n")
    });
    addresses(config) + &login.unwrap_or_default()
}

/// Formats the URLs of the enabled web pages.
fn addresses(config: &Config) -> String {
    let listen = &config.listen;
    let host = host_of(&config.route.api);
    let mut lines = "\nThe node is ready. Open\n".to_owned();
    let mut line = |name: &str, listener: Option<&ListenAddr>, path: &str| {
        if let Some(listener) = listener {
            let _ = writeln!(lines, "  {name:8} http://{}{path}", reachable_addr(listener, host));
        }
    };
    line("chat", listen.demo.as_ref(), "/chatdemo/");
    line("manager", listen.manager.as_ref(), "/web/");
    // `/docs` is disabled in release mode.
    line("API", Some(&listen.http), if config.mode == Mode::Release { "/health" } else { "/docs" });
    if let Some(listener) = &listen.client_api {
        let scheme = if listen.is_client_api_tls { "https" } else { "http" };
        let address = reachable_addr(listener, host);
        let _ = writeln!(lines, "  {:8} {scheme}://{address}/openapi.json", "apps");
    }
    lines
}

/// The host and port for reaching a listener.
fn reachable_addr(listener: &ListenAddr, host: &str) -> String {
    let is_everywhere = matches!(listener.host.as_str(), "" | "0.0.0.0" | "::");
    let host = if host.is_empty() { "127.0.0.1" } else { host };
    if is_everywhere { format!("{host}:{}", listener.port) } else { listener.to_string() }
}

/// The host of a URL, with the brackets of an IPv6 address.
fn host_of(url: &str) -> &str {
    let authority = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = authority.split('/').next().unwrap_or_default();
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => host,
        _ => authority,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn slow_start_shows_the_known_warnings_and_the_log() {
        assert_eq!(
            still_starting(Path::new("/var/log"), &["tokenAuthOn is not set"]),
            "warning: tokenAuthOn is not set\n\
             Once it is ready, read its startup warnings in /var/log/warn.log\n"
        );
    }

    #[test]
    fn lists_enabled_listeners_with_advertised_host() {
        let text =
            addresses(&config("external: {ip: 10.0.0.7}\nmanager: {addr: 'localhost:1'}", &[]));
        let expected = "  chat     http://10.0.0.7:5172/chatdemo/\n  manager  http://localhost:1/web/\n  \
                      API      http://10.0.0.7:5001/docs\n";
        assert!(text.ends_with(expected), "{text}");
        let text = addresses(&config("demo: {on: false}", &[]));
        assert!(!text.contains("chat"), "{text}");
        let file = "{tokenAuthOn: true, clientApi: {addr: 'http://:5002', deviceFlags: 1}}";
        let text = addresses(&config(file, &[]));
        assert!(text.ends_with("  apps     http://10.1.2.3:5002/openapi.json\n"), "{text}");
        assert_eq!(host_of("http://[::1]:80/x"), "[::1]");
        assert_eq!(host_of("https://im.example.com"), "im.example.com");
    }
}
