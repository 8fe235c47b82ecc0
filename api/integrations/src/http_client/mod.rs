//! Blocking HTTP clients for outbound requests. Redirects, URL credentials and certificate
//! verification are handled here for all callers (docs/develop/webhooks.md#http-transport).

mod credentials;
mod redirects;
mod resolver;
#[cfg(test)]
pub(crate) mod testing;
mod tls;
mod verifier;

use std::time::Duration;

use jindou_http_pool::{BUFFER_SIZE, IdleReaper};
use ureq::{
    Agent, Body,
    config::ConfigBuilder,
    http::Response,
    tls::TlsConfig,
    typestate::AgentScope,
    unversioned::transport::{Connector as _, TcpConnector},
};

pub(crate) use self::redirects::TotalTimeout;
use self::{redirects::FollowRedirects, resolver::CachingResolver, tls::TlsConnector};

/// A longer unwanted body costs more than a new connection.
const DRAIN_SIZE_MAX: u64 = 64 << 10;

/// An HTTP client that follows redirects. `timeout` covers all hops and the response body.
///
/// Requests must set `Content-Type` as a header and must not use ureq's per-request configuration.
pub fn agent(tls: TlsConfig, timeout: Duration) -> Agent {
    agent_with(config(tls).timeout_global(Some(timeout)))
}

/// Like [`agent`], with settings that extend [`config`].
pub fn agent_with(config: ConfigBuilder<AgentScope>) -> Agent {
    // Middleware can continue its own chain only once, so a second agent sends the hops.
    Agent::config_builder().middleware(FollowRedirects(single_hop_agent(config))).build().into()
}

/// Like [`agent`], but does not follow redirects.
pub fn agent_without_redirects(tls: TlsConfig, timeout: Duration) -> Agent {
    single_hop_agent(config(tls).timeout_global(Some(timeout)))
}

pub(crate) fn single_hop_agent(config: ConfigBuilder<AgentScope>) -> Agent {
    let config = config.max_redirects(0).build();
    let connector = TcpConnector::default().chain(TlsConnector::default()).chain(IdleReaper);
    Agent::with_parts(config, connector, CachingResolver::default())
}

/// The settings common to all clients: no proxy, error statuses are ordinary responses, and URL
/// credentials are percent-decoded.
pub fn config(tls: TlsConfig) -> ConfigBuilder<AgentScope> {
    Agent::config_builder()
        .http_status_as_error(false)
        .user_agent("jindou")
        .proxy(None)
        .input_buffer_size(BUFFER_SIZE)
        .output_buffer_size(BUFFER_SIZE)
        .tls_config(tls)
        .middleware(credentials::middleware)
}

/// Discards a response body, so that the connection can be reused.
pub(crate) fn drain(mut response: Response<Body>) {
    // On failure the connection is closed instead.
    let _ = response.body_mut().with_config().limit(DRAIN_SIZE_MAX).read_to_vec();
}

/// Formats a request error without the URL, which may contain a password or token.
pub fn redact_error(error: &ureq::Error) -> String {
    if matches!(error, ureq::Error::BadUri(_)) {
        "the URL has no valid host".to_owned()
    } else if let ureq::Error::Other(error) = error {
        error.to_string()
    } else {
        error.to_string()
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::{
        io::{BufRead as _, BufReader, Write as _},
        net::{Shutdown, TcpListener},
        thread,
    };

    use super::testing::{TIMEOUT, default_agent};

    #[test]
    fn idle_connection_is_closed_after_the_server_closes_it() {
        let (listener, agent) = (TcpListener::bind("127.0.0.1:0").unwrap(), default_agent());
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = thread::spawn(move || {
            let (mut socket, _) = listener.accept().unwrap();
            BufReader::new(&socket).lines().map(Result::unwrap).find(String::is_empty);
            socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nx").unwrap();
            socket
        });
        super::drain(agent.get(url).call().unwrap());
        let socket = server.join().unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.shutdown(Shutdown::Write).unwrap();
        assert_eq!(socket.peek(&mut [0]).ok(), Some(0), "the socket stays in CLOSE_WAIT");
    }
}
