//! A blocking HTTP/1.1 and HTTPS client for the server's API, by default with one connection per request.

use std::{
    io::{self, Read as _},
    net::{TcpStream, ToSocketAddrs},
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use ureq::{
    Agent,
    http::Request,
    tls::{RootCerts, TlsConfig},
};

/// Maximum response size in bytes.
const RESPONSE_SIZE_MAX: u64 = 64 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The HTTP API of a server.
pub struct Api {
    agent: Agent,
    base: String,
    token: Option<String>,
}

impl Api {
    /// Creates a client for `base` (`http://HOST:PORT` or `https://…`; the path, `http://` and
    /// `:80` are optional). `token` is sent in the `token` header.
    pub fn new(base: &str, token: Option<&str>) -> Api {
        Api::with_roots(RootCerts::WebPki, base, token)
    }

    /// Like [`Api::new`], with these trust roots.
    pub fn with_roots(roots: RootCerts, base: &str, token: Option<&str>) -> Api {
        #[expect(deprecated, reason = "the server uses ring too")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls =
            TlsConfig::builder().unversioned_rustls_crypto_provider(provider).root_certs(roots);
        let scheme = if base.contains("://") { "" } else { "http://" };
        Api {
            agent: new_agent(tls.build(), 0),
            base: format!("{scheme}{}", base.trim_end_matches('/')),
            token: token.map(str::to_owned),
        }
    }

    /// A client that reuses one connection, because many requests would exhaust the local ports.
    pub(crate) fn with_keep_alive(&self) -> Api {
        let agent = new_agent(self.agent.config().tls_config().clone(), 1);
        Api { agent, base: self.base.clone(), token: self.token.clone() }
    }

    /// POSTs JSON; any status but 200 is an error.
    pub(crate) fn post(&self, path: &str, body: &Value) -> anyhow::Result<()> {
        let request = self.request("POST", path, &body.to_string());
        let (status, text) = request.with_context(|| format!("POST {}{path}", self.base))?;
        if status != 200 {
            bail!("POST {path} returned {status}: {}", text.trim());
        }
        Ok(())
    }

    /// Waits until GET /health returns 200.
    pub(crate) fn wait(&self, limit: Duration) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let response = self.request("GET", "/health", "");
            match response {
                Ok((200, _)) => return Ok(()),
                _ if began.elapsed() < limit => std::thread::sleep(Duration::from_millis(50)),
                Ok((status, text)) => bail!("/health still returns {status}: {}", text.trim()),
                Err(error) => return Err(error.context("/health is unreachable")),
            }
        }
    }

    /// Sends one request and returns the response status and body.
    ///
    /// # Errors
    /// The request is invalid, the server is unreachable, a read times out after a minute, or the
    /// response is not HTTP.
    pub fn request(&self, method: &str, path: &str, body: &str) -> anyhow::Result<(u16, String)> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.base))
            .header("Content-Type", "application/json");
        if let Some(token) = &self.token {
            request = request.header("token", token.as_bytes());
        }
        let mut response = match body {
            "" => self.agent.run(request.body(())?)?,
            body => self.agent.run(request.body(body)?)?,
        };
        let status = response.status().as_u16();
        let mut text = Vec::new();
        let body = response.body_mut().with_config().limit(RESPONSE_SIZE_MAX);
        match body.reader().read_to_end(&mut text) {
            // Return a truncated body as received; the caller will fail to parse it.
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error.into()),
            Ok(_) | Err(_) => Ok((status, String::from_utf8_lossy(&text).into_owned())),
        }
    }
}

fn new_agent(tls: TlsConfig, idle_connections_max: usize) -> Agent {
    let config = Agent::config_builder()
        .http_status_as_error(false)
        // A redirect must not leak the token to another server.
        .max_redirects(0)
        .max_idle_connections(idle_connections_max)
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_per_read(Some(READ_TIMEOUT))
        .user_agent("jindou")
        .proxy(None)
        .tls_config(tls);
    Agent::new_with_config(config.build())
}

/// Extracts `HOST:PORT` from a URL without a path, for load-generating connections.
pub(crate) fn authority_of(base: &str) -> anyhow::Result<String> {
    let rest = match base.split_once("://") {
        None => base,
        Some(("http", rest)) => rest,
        Some((scheme, _)) => bail!("HTTP load supports only http://, not {scheme}://"),
    };
    let rest = rest.trim_end_matches('/');
    ensure!(!rest.contains('/'), "HTTP load does not support a URL with a path");
    Ok(rest.to_owned())
}

/// The host of `HOST[:PORT]`, with the brackets of an IPv6 address.
pub(crate) fn host_of(authority: &str) -> &str {
    let split = authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']'));
    split.map_or(authority, |(host, _)| host)
}

/// Reads, retrying on `EINTR`: signals interrupt reads on sockets that have a timeout.
pub(crate) fn read(from: &mut impl io::Read, room: &mut [u8]) -> io::Result<usize> {
    loop {
        match from.read(room) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}

/// Connects to the first reachable address of `host:port`.
pub(crate) fn connect(authority: &str) -> anyhow::Result<TcpStream> {
    let has_port = host_of(authority) != authority;
    let host = if has_port { authority.to_owned() } else { format!("{authority}:80") };
    let mut last = None;
    for peer in host.to_socket_addrs().with_context(|| format!("resolve {host}"))? {
        match TcpStream::connect_timeout(&peer, CONNECT_TIMEOUT) {
            Ok(socket) => return Ok(socket),
            Err(error) => last = Some(error),
        }
    }
    match last {
        Some(error) => Err(error).with_context(|| format!("connect to {host}")),
        None => bail!("{host} has no address"),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{io::Write as _, net::TcpListener};

    use super::*;

    /// Serves one canned response. Returns the raw request and the client's result.
    fn exchange(api: impl FnOnce(&str) -> Api, response: &'static str) -> (String, (u16, String)) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = std::thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            let mut request = vec![0; 4096];
            let size = socket.read(&mut request).unwrap();
            socket.write_all(response.as_bytes()).unwrap();
            request.truncate(size);
            String::from_utf8(request).unwrap()
        });
        let told = api(&address).request("GET", "/health", "").unwrap();
        (server.join().unwrap(), told)
    }

    #[test]
    fn scheme_is_optional_and_redirects_are_not_followed() {
        let moved =
            "HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 2\r\n\r\nno";
        let (request, response) = exchange(|address| Api::new(address, Some("secret")), moved);
        assert!(
            request.starts_with("GET /health HTTP/1.1\r\n")
                && request.contains("\r\ntoken: secret\r\n"),
            "{request}"
        );
        assert_eq!(response, (302, "no".to_owned()));
    }

    #[test]
    fn https_url_gets_a_tls_handshake() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let api = Api::new(&format!("https://{}", listener.local_addr().unwrap()), None);
        let server = std::thread::spawn(move || {
            let mut record_type = [0];
            listener.accept().unwrap().0.read_exact(&mut record_type).map(|()| record_type)
        });
        assert!(api.request("GET", "/health", "").is_err());
        assert_eq!(server.join().unwrap().unwrap(), [u8::from(rustls::ContentType::Handshake)]);
    }

    #[test]
    fn truncated_response_is_returned() {
        let cut = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{\"a\"";
        assert_eq!(exchange(|address| Api::new(address, None), cut).1, (200, "{\"a\"".to_owned()));
    }

    #[test]
    fn base_path_prefixes_route() {
        let of = |address: &str| Api::new(&format!("http://{address}/im/"), None);
        let (request, response) = exchange(of, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
        assert!(request.starts_with("GET /im/health "), "{request}");
        assert_eq!(response, (200, String::new()));
    }

    #[test]
    fn interrupted_read_is_retried() {
        struct Interrupted(Vec<io::ErrorKind>);
        impl io::Read for Interrupted {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                self.0.pop().map_or(Ok(1), |kind| Err(kind.into()))
            }
        }
        let read = |errors: &[io::ErrorKind]| read(&mut Interrupted(errors.to_vec()), &mut [0]);
        assert_eq!(read(&[io::ErrorKind::Interrupted; 3]).unwrap(), 1);
        let error = read(&[io::ErrorKind::WouldBlock, io::ErrorKind::Interrupted]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn invalid_request_fails_before_connecting() {
        for (base, token) in [("localhost:1\r\nX: y", None), ("localhost:1", Some("a\nb"))] {
            let error = Api::new(base, token).request("GET", "/", "").unwrap_err().to_string();
            assert!(error.contains("invalid") || error.contains("header"), "{error}");
        }
        assert!(authority_of("https://localhost:1").is_err() && authority_of("h/x").is_err());
        assert_eq!(authority_of("http://h:1/").unwrap(), "h:1");
    }
}
