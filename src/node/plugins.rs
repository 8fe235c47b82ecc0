//! Connects the plugin host to the node (docs/plugins.md): serves the plugin API routes, notifies
//! shards of plugin subscriptions, and executes plugin requests.

mod calls;
mod errands;
mod feed;
mod install;
mod sight;

use std::{
    collections::HashMap,
    rc::Rc,
    sync::{Arc, Mutex, PoisonError},
    thread,
};

use bytes::Bytes;
use http::{HeaderMap, StatusCode, header::HOST};
use jindou_api::{
    Api, PluginAnswer, PluginAsk, PluginCall, PluginFault, PluginField, PluginInfo, PluginLine,
    PluginReply,
};
use jindou_cluster::{AsyncRuntime as _, Runtime};
use jindou_core::{effect::Event, id::ShardId};
use jindou_net::Handle;
use prost::Message as _;

use self::{calls::Streams, sight::Sight};
pub(super) use self::{errands::Errands, feed::Feed};
use super::{hooks::Hooks, webhook::Webhooks};
use crate::{
    config::Config,
    plugins::{
        AskError, Call, Figures, Plugins, Server, Settings,
        messages::{HttpRequest, HttpResponse},
        upload::Uploads,
    },
};

/// The node's plugin service, which may have failed to start. Cheap to clone.
#[derive(Clone)]
pub(super) struct Host {
    plugins: Result<Plugins, String>,
    errands: Errands,
    uploads: Arc<Uploads>,
}

/// Handles plugin requests and lifecycle changes.
#[derive(Clone)]
struct Desk {
    streams: Streams,
    sight: Sight,
    errands: Errands,
    hooks: Hooks,
    webhooks: Webhooks,
    /// Held while notifying shards, so that they receive concurrent updates in order.
    telling: Arc<Mutex<()>>,
}

impl Server for Desk {
    fn serve(&self, call: Call) {
        let (streams, sight) = (self.streams.clone(), self.sight.clone());
        self.errands.serve(move |api| {
            Box::pin(async move {
                let waits_for_plugins = call.path == calls::FORWARD;
                let serving = async move {
                    let said = calls::serve(&api, (&streams, &sight), &call).await;
                    (call.answer)(said);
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
        self.streams.end_left(&self.errands);
        if let Some(feed) = self.webhooks.feed() {
            let _telling = self.telling.lock().unwrap_or_else(PoisonError::into_inner);
            let tells = feed.follow();
            self.hooks.tell_shards(|| Event::Tells { tells });
        }
        self.hooks.plugins_changed();
    }
}

impl Host {
    /// Starts the plugin host. If its directory is unusable, the node runs without plugins.
    pub(super) fn start(
        config: &Config,
        (hooks, webhooks): (&Hooks, &Webhooks),
        (errands, figures): (Errands, &Arc<Figures>),
    ) -> Self {
        let settings = Settings {
            node: config.cluster.node_id.into(),
            folder: config.root_dir.join("plugins"),
            socket: config.plugins.socket.clone(),
            default_socket: config.plugins.default_socket.clone(),
            install: config.plugins.install.clone(),
            figures: figures.clone(),
        };
        let desk = Desk {
            streams: Streams::default(),
            sight: Sight::default(),
            errands: errands.clone(),
            hooks: hooks.clone(),
            webhooks: webhooks.clone(),
            telling: Arc::default(),
        };
        let start = || -> anyhow::Result<Plugins> {
            let plugins = Plugins::start(settings, Box::new(desk.clone()))?;
            hooks.set_plugins(&plugins);
            webhooks.set_feed(Feed::start(&plugins, webhooks, errands.clone())?);
            desk.changed();
            Ok(plugins)
        };
        let plugins = start().map_err(|error| {
            let text = format!("{error:#}");
            tracing::error!(error = %text, "plugin host failed to start; plugins are disabled");
            text
        });
        let uploads = Arc::new(Uploads::new(config.root_dir.join("plugins")));
        Self { plugins, errands, uploads }
    }

    /// Makes a shard execute plugin requests.
    pub(super) fn listen(&self, handle: &Handle, shard: ShardId, api: &Rc<Api>) {
        self.errands.listen(handle, shard, api);
    }

    /// Stops all plugins.
    pub(super) fn close(&self) {
        if let Ok(plugins) = &self.plugins {
            plugins.close();
        }
    }

    /// Handles a plugin management request on a separate thread, since it may write files.
    pub(super) async fn answer(self, ask: PluginAsk) -> Result<PluginReply, String> {
        let plugins = self.plugins?;
        let (answer, answered) = flume::bounded(1);
        let answering = thread::Builder::new().name("plugin-ask".into()).spawn(move || {
            // The request may have been cancelled.
            let _ = answer.send(reply(&plugins, ask));
        });
        answering.map_err(|error| error.to_string())?;
        answered.into_recv_async().await.unwrap_or_else(|_| Err("the plugin worker exited unexpectedly".to_owned()))
    }

    /// Forwards an HTTP request to a plugin.
    pub(super) async fn call(self, no: String, call: PluginCall) -> PluginAnswer {
        let plugins = self.plugins.map_err(|_| PluginFault::Unknown)?;
        match plugins.is_there(&no) {
            None => return Err(PluginFault::Unknown),
            Some(false) => return Err(PluginFault::Away),
            Some(true) => {}
        }
        let request = HttpRequest {
            method: call.method.to_string(),
            path: call.path,
            headers: go_headers(&call.headers),
            query: call.query.into_iter().collect(),
            body: call.body,
        };
        let (answer, answered) = flume::bounded(1);
        let answer = Box::new(move |said| {
            // The request may have been cancelled.
            let _ = answer.send(said);
        });
        let body = request.encode_to_vec().into();
        plugins.call(&no, body, call.patience, answer);
        let said = answered.into_recv_async().await.unwrap_or(Err(AskError::Gone));
        read_response(said)
    }
}

fn read_response(said: Result<Bytes, AskError>) -> PluginAnswer {
    let body = said.map_err(|error| {
        if matches!(error, AskError::Gone) {
            PluginFault::Away
        } else {
            PluginFault::Failed(error.to_string())
        }
    })?;
    let malformed = || PluginFault::Failed("invalid response from plugin".to_owned());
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
            let value = headers.get(name)?.to_str().ok()?;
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

fn reply(plugins: &Plugins, ask: PluginAsk) -> Result<PluginReply, String> {
    let known = |is_known: bool| if is_known { PluginReply::Done } else { PluginReply::Unknown };
    Ok(match ask {
        PluginAsk::List => PluginReply::List(plugins.list().into_iter().map(info).collect()),
        PluginAsk::Lines { no, count } => match plugins.lines(&no, count) {
            None => PluginReply::Unknown,
            Some(lines) => PluginReply::Lines(lines.into_iter().map(line).collect()),
        },
        PluginAsk::Configure { no, config } => {
            known(plugins.configure(&no, config).map_err(|error| error.to_string())?)
        }
        // Handled by `PluginService::call`.
        PluginAsk::Call { .. } => PluginReply::Unknown,
        PluginAsk::Uninstall { no } => {
            known(plugins.uninstall(&no).map_err(|error| error.to_string())?)
        }
        PluginAsk::Restart { no } => known(plugins.restart(&no)),
    })
}

fn info(view: crate::plugins::View) -> PluginInfo {
    let config = view.known.shown_config();
    let fields = view.known.fields.into_iter();
    PluginInfo {
        no: view.no,
        name: view.known.name,
        version: view.known.version,
        priority: view.known.priority,
        methods: view.known.methods,
        fields: fields
            .map(|field| PluginField { name: field.name, kind: field.kind, label: field.label })
            .collect(),
        config,
        created_ms: view.known.created_ms,
        updated_ms: view.known.updated_ms,
        is_there: view.is_there,
        restarts: view.restarts,
        last_error: view.last_error,
        started_ms: view.started_ms,
    }
}

fn line(line: crate::plugins::Line) -> PluginLine {
    let crate::plugins::Line { sequence, stream, unix_ms, text } = line;
    PluginLine { sequence, stream: stream.to_owned(), unix_ms, text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_have_gos_names_and_no_host() {
        let mut headers = HeaderMap::new();
        for (name, value) in
            [("x-im-key", "1"), ("host", "a"), ("content-type", "t"), ("x-im-key", "2")]
        {
            headers.append(name, http::HeaderValue::from_static(value));
        }
        let mut named: Vec<_> = go_headers(&headers).into_iter().collect();
        named.sort();
        let wanted = [("Content-Type", "t"), ("X-Im-Key", "1")];
        assert_eq!(named, wanted.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
}
