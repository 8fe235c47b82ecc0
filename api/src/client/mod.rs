//! The client API (docs/reference/client-api.md): backend handlers, called with a user's own
//! credentials.
//!
//! ```text
//! head ─► routes ─► authenticate ─► limits ─► body ─► handler ─► gate ─► the channel's leader
//! ```
//!
//! A handler runs with a [`Messaging`] of its own, which names the user. Its shard requests pass the
//! [`gate`], which wraps each in an authorized request or denies it. So a handler that forgets the
//! user cannot read or change more than that user may.

pub(crate) mod authenticate;
pub(crate) mod call;
pub(crate) mod fuzz;
pub(crate) mod gate;
pub(crate) mod limits;
pub(crate) mod response;
pub(crate) mod routes;

use std::{fmt::Debug, sync::Arc};

use jindou_core::{
    model::{
        channel_info::kind,
        id::{COMMAND_SUFFIX, Name, has_special_char},
    },
    request::Principal,
};

use self::{gate::Grant, limits::ClientLimits, routes::Rule};
use crate::{
    backend::{
        change::{error::invalid, input::missing},
        conversation::ChannelBody,
        ids::is_blank,
    },
    protocol::response::{ApiError, RESPONSE_SIZE_MAX},
    state::Messaging,
};

/// The largest request body, in bytes.
pub(crate) const BODY_SIZE_MAX: usize = 256 << 10;
/// The most messages in a page, and the most keys in a lookup.
pub(crate) const PAGE_COUNT_MAX: usize = 200;
/// The most recent messages per conversation.
pub(crate) const RECENT_COUNT_MAX: usize = 20;
/// The approximate response size limit, in bytes.
const CLIENT_RESPONSE_SIZE_MAX: usize = 8 << 20;

/// The `clientApi` settings.
#[derive(Clone, Debug)]
pub struct ClientApiSettings {
    /// The listener's port, and whether it uses TLS.
    pub port: u16,
    pub is_tls: bool,
    /// The device flags whose credentials are accepted; `None` accepts all.
    pub device_flags: Option<Vec<u8>>,
    /// How long after sending a message may be edited; 0 disables edits.
    pub edit_time_ms: u64,
    /// How long after sending a message may be removed for everyone; 0 disables that.
    pub recall_time_ms: u64,
    /// Requests per second per user and node; 0 disables the limit.
    pub rate_max: u32,
    /// Shared by all shards.
    pub limits: Arc<ClientLimits>,
}

impl Default for ClientApiSettings {
    /// Accepts no device flag.
    fn default() -> Self {
        Self {
            port: 0,
            is_tls: false,
            device_flags: Some(Vec::new()),
            edit_time_ms: 15 * 60_000,
            recall_time_ms: 2 * 60_000,
            rate_max: 20,
            limits: Arc::default(),
        }
    }
}

/// The current content of `hooks.words`.
pub trait WordList: Debug + Send + Sync {
    /// Whether a short plain text contains a listed word.
    fn matches(&self, text: &str) -> bool;
}

/// The differences between a client's request and a backend's.
impl Messaging {
    /// The authenticated user of a client API request.
    pub(crate) fn client_uid(&self) -> Option<&Name> {
        self.node.grant().map(|grant| &grant.principal.uid)
    }

    pub(crate) fn is_client(&self) -> bool {
        self.client_uid().is_some()
    }

    /// Applies a route's client rule to the user whom a backend names. A client keeps its own.
    pub(crate) fn as_user(&self, uid: &Name, rule: Rule) -> Self {
        let named = || Principal {
            uid: uid.clone(),
            send_ban: false,
            edit_window_ms: 0,
            recall_window_ms: 0,
        };
        let principal = self.node.grant().map_or_else(named, |grant| grant.principal.clone());
        self.for_client(Grant { principal, rule })
    }

    /// The user that a request acts for. Only a backend can name one.
    pub(crate) fn acting_uid<'a>(&'a self, named: &'a str) -> &'a str {
        self.client_uid().map_or(named, |uid| &**uid)
    }

    /// The reader by whose peer person channels are named (`peerChannelIdOn`), or else nobody.
    pub(crate) fn peer_reader<'a>(&self, uid: &'a str) -> &'a str {
        if self.settings.peer_channel_id_on || self.is_client() { uid } else { "" }
    }

    /// Lowers `count` to `max` for a client.
    pub(crate) fn client_cap(&self, count: usize, max: usize) -> usize {
        if self.is_client() { count.min(max) } else { count }
    }

    /// The approximate size limit of this request's response.
    pub(crate) fn response_size_max(&self) -> usize {
        self.client_cap(RESPONSE_SIZE_MAX, CLIENT_RESPONSE_SIZE_MAX)
    }
}

/// Rejects a missing channel, and IDs that could name a command channel or other users' chat.
pub(crate) fn check_channel(body: &ChannelBody) -> Result<(), ApiError> {
    let ChannelBody { channel_id, channel_type } = body;
    if is_blank(channel_id) {
        return Err(missing("channel_id"));
    }
    if *channel_type == 0 {
        return Err(missing("channel_type"));
    }
    if channel_id.ends_with(COMMAND_SUFFIX) {
        return Err(invalid(format_args!("channel_id must not end in {COMMAND_SUFFIX}")));
    }
    if *channel_type == kind::PERSON && has_special_char(channel_id) {
        return Err(invalid("the channel_id of a person must not contain @, # or &"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
