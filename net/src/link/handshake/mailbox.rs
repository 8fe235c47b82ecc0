//! Passes sockets, DNS results and relayed frames from other threads to a shard's links.

use std::{
    net::{SocketAddr, TcpStream},
    sync::{Arc, atomic::AtomicU64, mpsc},
};

use crate::{link::relay::RelayMessage, runtime::wake::ShardWaker, tls::session::TlsSession};

/// A socket moving to its target shard after the hello.
pub(crate) struct SocketHandoff {
    pub(crate) stream: TcpStream,
    pub(crate) address: SocketAddr,
    /// The hello's body.
    pub(crate) hello: bytes::Bytes,
    /// The TLS session, if enabled.
    pub(crate) session: Option<TlsSession>,
}

/// A message to a shard's links from another thread.
pub(crate) enum MailboxMessage {
    /// A socket whose hello targets this shard.
    Socket(SocketHandoff),
    /// The addresses of a host name.
    Resolved { ticket: u64, result: std::io::Result<Vec<SocketAddr>> },
}

/// Sends messages to a shard's links from other threads.
#[derive(Clone)]
pub(crate) struct Mailbox {
    pub(crate) sender: flume::Sender<MailboxMessage>,
    /// On the message path, so it is a queue that takes no lock.
    pub(crate) relayed: mpsc::Sender<RelayMessage>,
    pub(crate) waker: ShardWaker,
    /// Counts the shard's ping rounds, which shows its relays that it is running.
    pub(crate) ticks: Arc<AtomicU64>,
}

impl Mailbox {
    /// Returns whether the message was queued.
    pub(crate) fn put(&self, arrival: MailboxMessage) -> bool {
        let is_put = self.sender.try_send(arrival).is_ok();
        self.waker.wake();
        is_put
    }

    /// Returns `false` if the shard has stopped.
    pub(crate) fn relay(&self, message: RelayMessage) -> bool {
        let is_sent = self.relayed.send(message).is_ok();
        self.waker.wake();
        is_sent
    }

    /// Waits for room, unless the shard has stopped. Must not be called on a shard thread.
    pub(crate) fn put_blocking(&self, message: MailboxMessage) {
        if self.sender.send(message).is_ok() {
            self.waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_mailbox_loses_no_dns_result() -> std::io::Result<()> {
        let (sender, receiver) = flume::bounded(1);
        let mailbox = Mailbox {
            sender,
            relayed: mpsc::channel().0,
            waker: ShardWaker::new(Default::default())?,
            ticks: Arc::default(),
        };
        std::thread::spawn(move || {
            for ticket in 0..1_000 {
                mailbox.put_blocking(MailboxMessage::Resolved { ticket, result: Ok(Vec::new()) });
            }
        });
        assert_eq!(receiver.iter().count(), 1_000);
        Ok(())
    }
}
