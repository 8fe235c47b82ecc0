//! Blocking HTTP clients for outbound requests.

use std::time::Duration;

use ureq::{Agent, config::ConfigBuilder, tls::TlsConfig, typestate::AgentScope};

/// An HTTP client with a total timeout per request.
pub fn agent(tls: TlsConfig, timeout: Duration) -> Agent {
    Agent::new_with_config(config(tls).timeout_global(Some(timeout)).build())
}

/// Like [`agent`], but does not follow redirects.
pub fn agent_without_redirects(tls: TlsConfig, timeout: Duration) -> Agent {
    Agent::new_with_config(config(tls).timeout_global(Some(timeout)).max_redirects(0).build())
}

/// The settings common to all clients: no proxy, and error statuses are ordinary responses.
pub(crate) fn config(tls: TlsConfig) -> ConfigBuilder<AgentScope> {
    Agent::config_builder()
        .http_status_as_error(false)
        .user_agent("jindou")
        .proxy(None)
        .tls_config(tls)
}

/// Formats a request error without the URL, which may contain a password or token.
pub fn redact_error(error: &ureq::Error) -> String {
    if matches!(error, ureq::Error::BadUri(_)) {
        return "the URL has no valid host".to_owned();
    }
    error.to_string()
}
