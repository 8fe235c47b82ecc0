//! The request that handlers receive.

use std::net::IpAddr;

use bytes::Bytes;
use http::{HeaderMap, Method};

use crate::{
    auth::Caller,
    json::{self, Field, ParseError, body},
    node::{Node, plugin::Upload},
    protocol::query::{Query, decode_segment},
};

/// A routed request, as passed to handlers.
pub(crate) struct ApiRequest {
    pub(crate) method: Method,
    /// Set only for requests forwarded to plugins.
    pub(crate) headers: HeaderMap,
    pub(crate) params: Params,
    pub(crate) query: Query,
    pub(crate) body: Bytes,
    /// The uploaded file, which replaces `body`.
    pub(crate) upload: Option<Result<Upload, String>>,
    /// The client address, skipping trusted proxies.
    pub(crate) client: IpAddr,
    pub(crate) caller: Caller,
    /// Set if the request is a dry run.
    pub(crate) dry_run: Option<DryRun>,
    /// The maximum length of lists in the body.
    pub(crate) count_max: usize,
}

/// The floor for the parser's list limit, so that routes with their own limit can report it.
const COUNT_MIN: usize = 10_000;

/// The largest body that is parsed again to log its subject.
const SUBJECT_BODY_SIZE_MAX: usize = 64 << 10;

body! {
    /// The common body fields that identify a request's subject.
    Subject { uid: String, from_uid: String, login_uid: String, channel_id: String, }
}

impl ApiRequest {
    pub(crate) fn parse_body<T: Field + Default>(&self) -> Result<T, ParseError> {
        json::read(&self.body, self.count_max.max(COUNT_MIN))
    }

    /// Parses a body that is a potentially long list, yielding periodically.
    pub(crate) async fn parse_list<T: Field + Default>(
        &self,
        node: &dyn Node,
    ) -> Result<Vec<T>, ParseError> {
        let count_max = self.count_max.max(COUNT_MIN);
        json::read_list(&self.body, count_max, || node.yield_now()).await
    }

    /// The request's subject for logging, falling back to the client address.
    pub(crate) fn log_subject(&self) -> String {
        let subject = if self.body.len() > SUBJECT_BODY_SIZE_MAX {
            None
        } else {
            self.parse_body::<Subject>().ok()
        };
        let Subject { uid, from_uid, login_uid, channel_id } = subject.unwrap_or_default();
        let names = [uid, from_uid, login_uid, channel_id];
        let named: Vec<String> = names.into_iter().filter(|name| !name.is_empty()).collect();
        if named.is_empty() { self.client.to_string() } else { named.join(" ") }
    }
}

/// Path parameters, such as `id`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Params(Vec<(String, String)>);

impl Params {
    /// A parameter's value; empty if the pattern has no such name.
    pub(crate) fn text(&self, name: &str) -> &str {
        self.0.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }
}

impl From<matchit::Params<'_, '_>> for Params {
    fn from(params: matchit::Params<'_, '_>) -> Self {
        Self(params.iter().map(|(key, value)| (key.to_owned(), decode_segment(value))).collect())
    }
}

/// Returns the target and detail of an action.
pub(crate) type Describe = fn(&ApiRequest) -> (String, String);

/// Describes a route for the audit log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AdminAction {
    pub(crate) name: &'static str,
    pub(crate) describe: Describe,
    /// The handler honours [`ApiRequest::dry_run`].
    pub(crate) has_dry_run: bool,
    /// Backends' calls are recorded too.
    pub(crate) is_destructive: bool,
    /// Selects requests that are not recorded.
    pub(crate) is_exempt: fn(&ApiRequest) -> bool,
}

/// An action that is only to be described.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DryRun {
    /// The permission that the action requires.
    pub(crate) permission: &'static str,
    pub(crate) action: AdminAction,
}
