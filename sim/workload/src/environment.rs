//! What the clients need from their surroundings: time, tasks and connections to the nodes.

use std::{collections::BTreeSet, time::Duration};

use futures::future::LocalBoxFuture;
use jindou_history::Stored;
use serde_json::Value;

use crate::{Channel, SimRng};

/// A simulated or real cluster, and a single-threaded runtime. Times are in nanoseconds.
pub trait Environment {
    fn now(&self) -> u64;

    fn sleep(&self, time: Duration) -> LocalBoxFuture<'_, ()>;

    fn spawn(&self, task: LocalBoxFuture<'static, ()>);

    /// The next number of the run's seeded RNG.
    fn random(&self) -> u64;

    /// The IDs of all nodes, running or not.
    fn nodes(&self) -> Vec<u16>;

    /// Sends a POST, or a GET if there is no body. Returns the status and the JSON body, if any.
    fn request<'a>(
        &'a self,
        node: u16,
        path: &'a str,
        body: Option<&'a Value>,
        timeout: Duration,
    ) -> LocalBoxFuture<'a, Result<(u16, Value), RequestError>>;

    /// Sends a POST to the client API with these credentials. By default, its port is closed.
    fn client_request<'a>(
        &'a self,
        _node: u16,
        _login: &'a Login<'a>,
        _path: &'a str,
        _body: &'a Value,
    ) -> LocalBoxFuture<'a, Result<(u16, Value), RequestError>> {
        Box::pin(async { Err(RequestError::Disconnected) })
    }

    /// Opens a session. Returns `None` on any failure.
    fn login<'a>(
        &'a self,
        node: u16,
        login: &'a Login<'a>,
        rng: &'a mut SimRng,
    ) -> LocalBoxFuture<'a, Option<Box<dyn Connection>>>;

    /// Adds a line to the run's trace, if there is one.
    fn trace(&self, line: &dyn Fn() -> String);

    /// The users that status webhooks last reported online, if the nodes send them.
    fn reported_online(&self) -> Option<BTreeSet<String>>;
}

/// Why a request got no response. Its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestError {
    Disconnected,
    Timeout,
}

/// Login parameters.
pub struct Login<'a> {
    pub uid: &'a str,
    /// The device's name.
    pub device: &'a str,
    /// The device flag.
    pub flag: u8,
    pub token: &'a str,
    pub timeout: Duration,
}

/// A session, which closes when it is dropped. A failed write appears as [`Event::Closed`].
pub trait Connection {
    /// Sends a message. Returns its `client_seq`, which counts from 1.
    fn send(&mut self, to: &Channel, client_msg_no: &str, payload: &[u8]) -> u64;

    /// Requests to join a room.
    fn join(&mut self, room: &Channel);

    fn ping(&mut self);

    /// Leaves all further messages unacknowledged, if the client supports that.
    fn withhold_acks(&mut self);

    /// Makes the node see the output that the client has not taken, and close the connection once that exceeds
    /// `size_max` bytes. `None` ends this. A real socket needs no such call.
    fn limit_output(&mut self, size_max: Option<usize>);

    /// Whether the connection was closed for that reason.
    fn has_overflowed(&self) -> bool;

    /// Returns the next event within `wait`. Messages are acknowledged.
    fn next(&mut self, wait: Duration) -> LocalBoxFuture<'_, Option<Event>>;

    /// The time from which the heartbeat timeout counts.
    fn last_received(&self) -> u64;

    /// When the session ended, given that the client closes it now.
    fn end_time(&self, is_timed_out: bool) -> u64;

    /// False if the process that accepted the session is known to have exited.
    fn is_node_alive(&self) -> bool;

    /// Whether the node is known to have applied backpressure since then.
    fn was_paused_since(&self, since: u64) -> bool;

    /// Takes the messages that have arrived but are not acknowledged.
    fn take_unacked(&mut self) -> Vec<Stored>;
}

/// An event received by a client. `at` is its arrival time.
#[derive(Debug)]
pub enum Event {
    /// The response to a send.
    Ack { client_seq: u64, reason: u8, id: i64, seq: u32, at: u64 },
    /// The response to a join.
    Joined { reason: u8, at: u64 },
    /// An incoming message.
    Recv { channel: Channel, message: Stored, at: u64 },
    /// A pong or a stream event.
    Other,
    /// The connection closed.
    Closed,
}
