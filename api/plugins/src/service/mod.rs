//! Connects the plugin host to the node (docs/develop/plugins.md): serves the plugin API routes, notifies
//! shards of plugin subscriptions, and executes plugin requests.

mod feed;
mod host_api;
mod install;
mod moderation;
mod scheduler;
mod topology;

use std::{
    collections::HashMap,
    rc::Rc,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    thread,
};

use bytes::Bytes;
use http::{HeaderMap, StatusCode, header::HOST};
use jindou_api::{
    Api, PluginField, PluginHttpError, PluginHttpRequest, PluginHttpResult, PluginInfo, PluginLine,
    PluginReply, PluginRequest,
};
use jindou_cluster::{AsyncRuntime as _, Runtime};
use jindou_core::{effect::Event, model::id::ShardId};
use jindou_integrations::{hooks::Hooks, shards::Shards, webhook::Webhooks};
use jindou_net::Handle;
use prost::Message as _;

use self::{
    feed::Feed, host_api::Streams, moderation::DisabledHost, scheduler::Scheduler,
    topology::Topology,
};
use crate::{
    PluginError,
    host::{
        Handler, HostRequest, Plugins, RpcError, Settings, moderators_without_host, upload::Uploads,
    },
    protocol::messages::{HttpRequest, HttpResponse},
};

/// The node's plugin service, which may have failed to start. Cheap to clone.
#[derive(Clone)]
pub struct PluginService {
    plugins: Result<Plugins, Arc<PluginError>>,
    scheduler: Scheduler,
    uploads: Arc<Uploads>,
    hooks: Hooks,
}

/// Handles plugin requests and lifecycle changes.
#[derive(Clone)]
struct PluginHandler {
    streams: Streams,
    topology: Topology,
    scheduler: Scheduler,
    hooks: Hooks,
    /// Set once the host has started.
    feed: Arc<OnceLock<Arc<Feed>>>,
    /// Held while notifying shards, so that they receive concurrent updates in order.
    update_lock: Arc<Mutex<()>>,
}

impl Handler for PluginHandler {
    fn serve(&self, call: HostRequest) {
        let (streams, topology) = (self.streams.clone(), self.topology.clone());
        self.scheduler.spawn_throttled(move |api| {
            Box::pin(async move {
                let waits_for_plugins = call.path == host_api::FORWARD;
                let serving = async move {
                    let result = host_api::serve(&api, &streams, &topology, &call).await;
                    (call.callback)(result);
                };
                if waits_for_plugins {
                    // Free the scheduler: the target plugin may make its own requests meanwhile.
                    drop(Runtime::spawn(serving));
                } else {
                    serving.await;
                }
            })
        });
    }

    fn changed(&self) {
        self.streams.abort_orphaned(&self.scheduler);
        if let Some(feed) = self.feed.get() {
            let _guard = self.update_lock.lock().unwrap_or_else(PoisonError::into_inner);
            let webhook_flags = feed.refresh();
            self.hooks.broadcast(|| Event::Subscriptions { webhook_flags });
        }
        self.hooks.plugins_changed();
    }

    fn scanned(&self) {
        self.hooks.plugins_changed();
    }
}

impl PluginService {
    /// Starts the plugin host. If its directory is unusable, the node runs without plugins, and
    /// the moderation failure policy applies to those that are installed or required.
    pub fn start(settings: Settings, hooks: &Hooks, webhooks: &Webhooks, shards: &Shards) -> Self {
        let scheduler = Scheduler::new(shards);
        let uploads = Arc::new(Uploads::new(settings.dir.clone()));
        let server = PluginHandler {
            streams: Streams::default(),
            topology: Topology::default(),
            scheduler: scheduler.clone(),
            hooks: hooks.clone(),
            feed: Arc::default(),
            update_lock: Arc::default(),
        };
        let start = || -> Result<Plugins, PluginError> {
            let plugins = Plugins::start(settings.clone(), Box::new(server.clone()))?;
            hooks.set_plugins(Box::new(plugins.clone()));
            let feed =
                Feed::start(&plugins, webhooks, scheduler.clone()).map_err(PluginError::Spawn)?;
            webhooks.set_feed(server.feed.get_or_init(|| Arc::new(feed)).clone());
            server.changed();
            Ok(plugins)
        };
        let plugins = start().map_err(|error| {
            tracing::error!(%error, "plugin host failed to start; plugins are disabled");
            settings.metrics.problems().push("the plugin host failed to start".to_owned());
            hooks.set_plugins(Box::new(DisabledHost(moderators_without_host(&settings))));
            Arc::new(error)
        });
        Self { plugins, scheduler, uploads, hooks: hooks.clone() }
    }

    /// Makes a shard execute plugin requests.
    pub fn attach(&self, handle: &Handle, shard: ShardId, api: &Rc<Api>) {
        self.scheduler.attach(handle, shard, api);
    }

    /// Stops all plugins.
    pub fn close(&self) {
        if let Ok(plugins) = &self.plugins {
            plugins.close();
        }
    }

    /// Handles a plugin management request on a separate thread, since it may write files.
    pub async fn manage(self, request: PluginRequest) -> Result<PluginReply, PluginError> {
        let plugins = self.plugins.map_err(PluginError::Disabled)?;
        run_blocking("plugin-manage", move || reply(&plugins, request)).await?
    }

    /// Forwards an HTTP request to a plugin.
    pub async fn call(self, no: String, call: PluginHttpRequest) -> PluginHttpResult {
        let plugins = self.plugins.map_err(|_| PluginHttpError::Unknown)?;
        match plugins.is_connected(&no) {
            None => return Err(PluginHttpError::Unknown),
            Some(false) => return Err(PluginHttpError::Offline),
            Some(true) => {}
        }
        let request = HttpRequest {
            method: call.method.to_string(),
            path: call.path,
            headers: go_headers(&call.headers),
            query: call.query.into_iter().collect(),
            body: call.body,
        };
        let (reply, response_rx) = flume::bounded(1);
        let reply = Box::new(move |result| {
            // The request may have been cancelled.
            let _ = reply.send(result);
        });
        let body = request.encode_to_vec().into();
        plugins.forward_http(&no, body, call.timeout, reply);
        let result = response_rx.into_recv_async().await.unwrap_or(Err(RpcError::Disconnected));
        read_response(result)
    }
}

/// Runs `work` on its own thread, so that disk I/O cannot block a shard.
async fn run_blocking<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, PluginError> {
    let (reply, response_rx) = flume::bounded(1);
    let worker = thread::Builder::new().name(name.into()).spawn(move || {
        // The request may have been cancelled.
        let _ = reply.send(work());
    });
    worker.map_err(PluginError::Spawn)?;
    response_rx.into_recv_async().await.map_err(|_| PluginError::WorkerExited)
}

fn read_response(result: Result<Bytes, RpcError>) -> PluginHttpResult {
    let body = result.map_err(|error| {
        if matches!(error, RpcError::Disconnected) {
            PluginHttpError::Offline
        } else {
            PluginHttpError::Failed(error.to_string())
        }
    })?;
    let malformed = || PluginHttpError::Failed("invalid response from plugin".to_owned());
    let HttpResponse { status, headers, body } =
        HttpResponse::decode(body).map_err(|_| malformed())?;
    let status = match status {
        0 => StatusCode::OK,
        status => u16::try_from(status)
            .ok()
            .and_then(|status| StatusCode::from_u16(status).ok())
            .ok_or_else(malformed)?,
    };
    Ok((status, headers.into_iter().collect(), body))
}

/// The first value of each header, under the Go canonical name that plugins expect.
fn go_headers(headers: &HeaderMap) -> HashMap<String, String> {
    let names = headers.keys().filter(|name| **name != HOST);
    names
        .filter_map(|name| {
            let value = str::from_utf8(headers.get(name)?.as_bytes()).ok()?;
            let mut is_first = true;
            let letters = name.as_str().chars().map(|c| {
                let letter = if is_first { c.to_ascii_uppercase() } else { c };
                is_first = c == '-';
                letter
            });
            Some((letters.collect(), value.to_owned()))
        })
        .collect()
}

fn reply(plugins: &Plugins, request: PluginRequest) -> Result<PluginReply, PluginError> {
    let known = |is_known: bool| if is_known { PluginReply::Done } else { PluginReply::Unknown };
    Ok(match request {
        PluginRequest::List => PluginReply::List(plugins.list().into_iter().map(info).collect()),
        PluginRequest::Lines { no, count } => match plugins.lines(&no, count) {
            None => PluginReply::Unknown,
            Some(lines) => PluginReply::Lines(lines.into_iter().map(line).collect()),
        },
        PluginRequest::Configure { no, config } => known(plugins.configure(&no, config)?),
        // Handled by `PluginService::call`.
        PluginRequest::Call { .. } => PluginReply::Unknown,
        PluginRequest::Uninstall { no } => known(plugins.uninstall(&no)?),
        PluginRequest::Restart { no } => known(plugins.restart(&no)),
    })
}

fn info(view: crate::host::PluginStatus) -> PluginInfo {
    let config = view.record.redacted_config();
    let fields = view.record.fields.into_iter();
    PluginInfo {
        no: view.no,
        name: view.record.name,
        version: view.record.version,
        priority: view.record.priority,
        methods: view.record.methods,
        fields: fields
            .map(|field| PluginField { name: field.name, kind: field.kind, label: field.label })
            .collect(),
        config,
        created_ms: view.record.created_ms,
        updated_ms: view.record.updated_ms,
        is_there: view.is_connected,
        restarts: view.restarts,
        last_error: view.last_error,
        started_ms: view.started_ms,
    }
}

fn line(line: crate::host::Line) -> PluginLine {
    let crate::host::Line { sequence, stream, unix_ms, text } = line;
    PluginLine { sequence, stream: stream.to_owned(), unix_ms, text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_canonicalized_without_host() {
        let mut headers = HeaderMap::new();
        for (name, value) in
            [("x-im-key", "1"), ("host", "a"), ("content-type", "t"), ("x-im-key", "2")]
        {
            headers.append(name, http::HeaderValue::from_static(value));
        }
        let mut named: Vec<_> = go_headers(&headers).into_iter().collect();
        named.sort();
        let expected = [("Content-Type", "t"), ("X-Im-Key", "1")];
        assert_eq!(named, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
}
