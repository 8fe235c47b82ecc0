//! Serves the client API on a shard. The port faces the internet, so it gets a fixed share of the
//! node's descriptors and memory, and is shed first (docs/reference/client-api.md#limits).

use std::{cell::Cell, io, net::TcpListener, rc::Rc};

use bytes::Bytes;
use http::{StatusCode, header::EXPECT};
use jindou_api::{Api, ClientRejection, Port, client_ip};
use jindou_core::protocol::cidr::CidrSet;
use jindou_net::{
    Admission, ClientTls, Handle, HttpBody, HttpRequest, HttpResponse, HttpService, HttpSettings,
    LocalBoxFuture,
};

use super::{demo_port::DemoPort, unsent_responses::UnsentResponses};
use crate::{
    config::Config,
    node::{fd_budget::FdBudget, settings},
};

/// The port may use this fraction of the descriptors that are available to connections.
const FD_DIVISOR: u64 = 4;
/// The node's memory per connection. A hostile client can make one hold about a third of it.
const MEMORY_PER_CONNECTION: usize = 512 << 10;
/// Fractions of a shard's memory budget for request bodies, and for unsent responses.
const BODY_DIVISOR: usize = 16;
const RESPONSE_DIVISOR: usize = 8;
/// The lowest limit for a shard's request bodies: twice what one user may have in flight.
const BODY_TOTAL_SIZE_MIN: usize = 16 << 20;
/// Load balancers must close first, and Google Cloud's keep a connection for 600 s.
const IDLE_MS: u64 = 620_000;

/// The port's limits, shared by all shards.
#[derive(Clone)]
pub(in crate::node) struct ClientPort {
    connections: Admission,
    /// Requests in flight by client address, because a proxy's connections belong to no client.
    requests: Admission,
    trusted_proxies: CidrSet,
    http: HttpSettings,
    tls: Option<ClientTls>,
    unsent_size_max: usize,
}

impl ClientPort {
    pub(in crate::node) fn new(config: &Config, fds: &FdBudget, tls: Option<&ClientTls>) -> Self {
        let (per_address, budget) = (settings::per_address(config), config.memory.budget.0);
        let connection_max = connection_max(config, fds.capacity());
        if config.client_api.is_some() {
            tracing::info!(connections_max = connection_max, "client API enabled");
        }
        Self {
            requests: Admission::new(0, per_address.max),
            connections: Admission::with_fd_limit(fds.clients(), connection_max, per_address),
            trusted_proxies: config.admission.trusted_proxies.clone(),
            http: HttpSettings {
                body_total_size_max: (budget / BODY_DIVISOR).max(BODY_TOTAL_SIZE_MIN),
                idle_ms: IDLE_MS,
                ..settings::http(config, 0)
            },
            tls: tls.filter(|_| config.listen.is_client_api_tls).cloned(),
            unsent_size_max: budget / RESPONSE_DIVISOR,
        }
    }

    /// Serves one of a shard's sockets. Requests are shed while `is_congested` is set.
    pub(in crate::node) fn serve(
        &self,
        handle: &Handle,
        socket: TcpListener,
        api: &Rc<Api>,
        is_congested: &Rc<Cell<bool>>,
    ) -> io::Result<()> {
        let service = Service(Rc::new(ShardPort {
            port: self.clone(),
            api: api.clone(),
            is_congested: is_congested.clone(),
            unsent: UnsentResponses::new(self.unsent_size_max),
        }));
        let (admission, tls) = (self.connections.clone(), self.tls.clone());
        handle.serve_public_http(socket, admission, self.http, tls, Rc::new(service))
    }

    /// Serves a socket of the demo, which faces the internet too, within the same connection limit.
    pub(in crate::node) fn serve_demo(
        &self,
        handle: &Handle,
        socket: TcpListener,
        api: &Rc<Api>,
        is_congested: &Rc<Cell<bool>>,
    ) -> io::Result<()> {
        let service = DemoPort {
            api: api.clone(),
            is_congested: is_congested.clone(),
            unsent: Rc::new(UnsentResponses::new(0)),
        };
        let http = HttpSettings { body_total_size_max: BODY_TOTAL_SIZE_MIN, ..self.http };
        handle.serve_public_http(socket, self.connections.clone(), http, None, Rc::new(service))
    }
}

fn connection_max(config: &Config, fd_capacity: u64) -> usize {
    let by_fds = usize::try_from(fd_capacity / FD_DIVISOR).unwrap_or(usize::MAX);
    let by_memory = config.memory.available.map_or(usize::MAX, |size| size / MEMORY_PER_CONNECTION);
    // Zero would mean unlimited.
    config.limits.connection_max.min(by_fds).min(by_memory).max(1)
}

/// Why a body could not be read.
pub(super) fn body_rejection(response: &HttpResponse) -> ClientRejection {
    match response.status {
        StatusCode::PAYLOAD_TOO_LARGE => ClientRejection::TooLarge,
        StatusCode::SERVICE_UNAVAILABLE => ClientRejection::Overloaded,
        _ => ClientRejection::Malformed,
    }
}

struct Service(Rc<ShardPort>);

struct ShardPort {
    port: ClientPort,
    api: Rc<Api>,
    is_congested: Rc<Cell<bool>>,
    unsent: UnsentResponses,
}

impl HttpService for Service {
    fn call(&self, request: HttpRequest) -> LocalBoxFuture<HttpResponse> {
        let shard = self.0.clone();
        Box::pin(async move {
            let HttpRequest { method, path, query, headers, mut body, peer, .. } = request;
            let head =
                jindou_api::HttpRequest { method, path, query, headers, body: Bytes::new(), peer };
            let response = shard.respond(&head, &mut body).await;
            // Reading would invite a body that the client has held back.
            if !head.headers.contains_key(EXPECT) {
                body.discard().await;
            }
            HttpResponse { status: response.status, headers: response.headers, body: response.body }
        })
    }
}

impl ShardPort {
    /// Never uses the thread for large requests, which belongs to backends.
    async fn respond(
        &self,
        head: &jindou_api::HttpRequest,
        body: &mut HttpBody,
    ) -> jindou_api::HttpResponse {
        let address = client_ip(head, &self.port.trusted_proxies);
        let permit = self.port.requests.admit_forwarded(address);
        // A browser hides the status of a failed preflight from the app, and a failed health check
        // would move the overload to the other nodes.
        if head.method == http::Method::POST && (permit.is_none() || self.is_congested.get()) {
            return self.api.reject_client(None, ClientRejection::Overloaded);
        }
        let authorized = match self.api.authorize(Port::Client, head).await {
            Ok(authorized) => authorized,
            Err(response) => return response,
        };
        let rejection = match body.read(authorized.body_size_max()).await {
            Ok(bytes) => {
                let uid = authorized.client_uid().cloned().unwrap_or_default();
                let response = self.api.respond(authorized, bytes).await;
                // Only reads have large responses, so a rejection hides no change.
                return match self.unsent.charge(uid, response.body) {
                    Ok(body) => jindou_api::HttpResponse { body, ..response },
                    Err(rejection) => self.api.reject_client(None, rejection),
                };
            }
            Err(response) => body_rejection(&response),
        };
        self.api.reject_client(Some(authorized), rejection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config_on;

    #[test]
    fn connections_get_a_share_of_descriptors_and_memory() {
        let max = |file, fds| connection_max(&config_on(file, 2, 4 << 30), fds);
        assert_eq!([max("", 1 << 20), max("", 1_000), max("", 0)], [8_192, 250, 1]);
        assert_eq!(max("limits: {connectionMax: 7}", 1_000), 7);
    }
}
