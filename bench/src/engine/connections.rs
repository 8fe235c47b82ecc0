//! The interface between a workload and its transport: sockets in a real run ([`crate::engine`]),
//! or a simulated server in tests.

use std::time::Duration;

use crate::client::{CloseReason, Sink};

/// A message to be sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutgoingMessage<'a> {
    pub(crate) channel_id: &'a str,
    pub(crate) channel_type: u8,
    pub(crate) client_seq: u32,
    pub(crate) client_msg_no: &'a str,
    /// Index into the run's payload sizes.
    pub(crate) payload: usize,
}

/// A set of connections, identified by index.
pub(crate) trait Connections {
    /// Time since the start of the run, in ns.
    fn now(&self) -> u64;

    /// Queues a SEND for the next [`Connections::flush`]. Returns false if the connection is
    /// closed.
    fn queue_send(&mut self, conn_id: usize, queue_send: &OutgoingMessage<'_>) -> bool;

    /// Bytes of a connection that are not yet written to its socket.
    fn backlog(&self, conn_id: usize) -> usize;

    /// Closes a connection and logs in again on `node`, modulo the node count.
    fn reopen(&mut self, conn_id: usize, uid: &str, node: usize) -> anyhow::Result<()>;

    /// Writes queued output.
    fn flush(&mut self);

    /// Waits up to `wait` and passes incoming events to `sink`.
    fn turn(&mut self, wait: Duration, sink: &mut impl Sink) -> anyhow::Result<()>;

    /// Removes and returns the connections that closed since the last call, with their reasons.
    fn take_closed(&mut self) -> Vec<(usize, CloseReason)>;
}
