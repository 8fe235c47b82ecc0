//! The CLI's blocking client for a server's HTTP API.

use std::{
    io::{self, Read as _},
    string::FromUtf8Error,
    time::Duration,
};

use jindou_api::OperatorCredential;
use ureq::{Agent, http::Request, tls::TlsConfig};

use crate::{http_client, operator::LocalOperator};

/// Maximum response size in bytes.
const RESPONSE_SIZE_MAX: u64 = 64 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The HTTP API of a server.
#[derive(Clone)]
pub struct ApiClient {
    agent: Agent,
    base: String,
    token: Option<String>,
    login: Option<String>,
    operator: LocalOperator,
}

impl ApiClient {
    /// Creates a client for `base`, whose scheme defaults to `http://`. `token` is sent in the
    /// `token` header. Without one, the client is a [`LocalOperator`] where it can be.
    pub fn new(tls: TlsConfig, base: &str, token: Option<&str>) -> ApiClient {
        Self::pooled(tls, base, token, 0)
    }

    /// Like [`Self::new`], but keeps up to `idle_max` connections for reuse. The caller must retry
    /// failed requests, because the server may close an idle connection at any time.
    pub fn pooled(tls: TlsConfig, base: &str, token: Option<&str>, idle_max: usize) -> ApiClient {
        let config = http_client::config(tls)
            .max_idle_connections(idle_max)
            .max_idle_connections_per_host(idle_max)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_per_read(Some(READ_TIMEOUT));
        ApiClient {
            // A redirect must not leak the token to another server.
            agent: http_client::single_hop_agent(config),
            base: base_url(base),
            token: token.map(str::to_owned),
            login: None,
            operator: LocalOperator::default(),
        }
    }

    /// A client with the same credentials for another node of the cluster.
    #[must_use]
    pub fn for_node(&self, base: &str) -> ApiClient {
        ApiClient { base: base_url(base), ..self.clone() }
    }

    /// Adds the bearer token of a manager login.
    #[must_use]
    pub fn with_login(self, login: String) -> ApiClient {
        ApiClient { login: Some(login), ..self }
    }

    /// Sends one request and returns the response status and body.
    ///
    /// # Errors
    /// The request is invalid, the server is unreachable, a read times out after a minute, or the
    /// response is not HTTP.
    pub fn request(
        &self,
        method: &str,
        path: &str,
        body: &str,
    ) -> Result<(u16, String), ureq::Error> {
        let mut response = self.operator.send(&self.base, |base, credential| {
            let mut request = Request::builder()
                .method(method)
                .uri(format!("{base}{path}"))
                .header("Content-Type", "application/json");
            request = match &self.token {
                Some(token) => request.header("token", token.as_bytes()),
                None => request.header(OperatorCredential::HEADER, credential),
            };
            if let Some(login) = &self.login {
                request = request.header("Authorization", format!("Bearer {login}"));
            }
            match body {
                "" => self.agent.run(request.body(())?),
                body => self.agent.run(request.body(body)?),
            }
        })?;
        let status = response.status().as_u16();
        let mut text = Vec::new();
        let body = response.body_mut().with_config().limit(RESPONSE_SIZE_MAX);
        match body.reader().read_to_end(&mut text) {
            // Return a truncated body as received; the caller will fail to parse it.
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error.into()),
            Ok(_) | Err(_) => {
                let lossy =
                    |error: FromUtf8Error| String::from_utf8_lossy(error.as_bytes()).into_owned();
                Ok((status, String::from_utf8(text).unwrap_or_else(lossy)))
            }
        }
    }
}

fn base_url(base: &str) -> String {
    let scheme = if base.contains("://") { "" } else { "http://" };
    format!("{scheme}{}", base.trim_end_matches('/'))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{io::Write as _, net::TcpListener};

    use super::*;

    /// Serves one canned response. Returns the raw request and the client's result.
    fn exchange(
        api: impl FnOnce(&str) -> ApiClient,
        response: &'static str,
    ) -> (String, (u16, String)) {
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
        let result = api(&address).request("GET", "/health", "").unwrap();
        (server.join().unwrap(), result)
    }

    #[test]
    fn scheme_is_optional_and_redirects_are_not_followed() {
        let moved =
            "HTTP/1.1 302 Found\r\nLocation: http://127.0.0.1:1/\r\nContent-Length: 2\r\n\r\nno";
        let (request, response) = exchange(
            |address| ApiClient::new(TlsConfig::default(), address, Some("secret")),
            moved,
        );
        assert!(
            request.starts_with("GET /health HTTP/1.1\r\n")
                && request.contains("\r\ntoken: secret\r\n"),
            "{request}"
        );
        assert_eq!(response, (302, "no".to_owned()));
    }

    #[test]
    fn token_may_have_any_characters() {
        let client = |address: &str| ApiClient::new(TlsConfig::default(), address, Some("密钥"));
        let (request, _) = exchange(client, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
        assert!(request.contains("\r\ntoken: 密钥\r\n"), "{request}");
    }

    #[test]
    fn truncated_response_is_returned() {
        let cut = "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{\"a\"";
        assert_eq!(
            exchange(|address| ApiClient::new(TlsConfig::default(), address, None), cut).1,
            (200, "{\"a\"".to_owned())
        );
    }

    #[test]
    fn base_path_prefixes_route() {
        let of = |address: &str| {
            ApiClient::new(TlsConfig::default(), &format!("http://{address}/im/"), None)
                .with_login("jwt".to_owned())
        };
        let (request, response) = exchange(of, "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
        assert!(
            request.starts_with("GET /im/health ") && request.contains(": Bearer jwt\r\n"),
            "{request}"
        );
        assert_eq!(response, (200, String::new()));
    }

    #[test]
    fn invalid_request_fails_before_connecting() {
        for (base, token) in [("localhost:1\r\nX: y", None), ("localhost:1", Some("a\nb"))] {
            let error = ApiClient::new(TlsConfig::default(), base, token)
                .request("GET", "/", "")
                .unwrap_err()
                .to_string();
            assert!(error.contains("invalid") || error.contains("header"), "{error}");
        }
    }
}
