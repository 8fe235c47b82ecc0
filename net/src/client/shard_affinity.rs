//! Moves a TCP connection to its user's shard before the first read (decision 0005).
//!
//! The accepting shard peeks at the first bytes. If they are inconclusive or late, the connection
//! stays: any shard can serve it.

use std::{
    fmt,
    net::SocketAddr,
    os::fd::{AsRawFd as _, OwnedFd},
    sync::{Arc, OnceLock},
    task::Poll,
    time::Duration,
};

use jindou_core::model::id::ShardId;
use monoio::{net::TcpStream, time::timeout};

use crate::{
    admission::Permit,
    listener::clients::Admitted,
    runtime::{handle::Handle, wake::ShardWaker},
    sys,
};

/// Bytes to peek at; enough for a CONNECT with a large JWT.
const PEEK_SIZE: usize = 4096;
/// Connections that a shard takes over in a turn.
const TAKE_COUNT_MAX: usize = 64;

type SelectShard = dyn Fn(&mut [u8]) -> Poll<Option<ShardId>> + Send + Sync;

/// Routes new connections to their home shards. Cheap to clone.
#[derive(Clone)]
pub struct ShardAffinity {
    queues: Arc<[HandoffQueue]>,
    peek_timeout: Duration,
    find: Arc<SelectShard>,
}

/// Connections moving to one shard. Each holds an admission permit, which bounds the queue.
struct HandoffQueue {
    sender: flume::Sender<Handoff>,
    receiver: flume::Receiver<Handoff>,
    /// Set once the shard serves clients. Until then connections stay queued.
    waker: OnceLock<ShardWaker>,
}

struct Handoff {
    socket: OwnedFd,
    peer: SocketAddr,
    permit: Permit,
}

impl ShardAffinity {
    /// `find` selects a shard from a connection's first bytes. It returns `None` for any shard, or
    /// `Pending` if it needs more bytes, which are awaited for up to `peek_timeout`.
    pub fn new(
        shard_count: u16,
        peek_timeout: Duration,
        find: impl Fn(&mut [u8]) -> Poll<Option<ShardId>> + Send + Sync + 'static,
    ) -> Self {
        let mailbox = |_| {
            let (sender, receiver) = flume::unbounded();
            HandoffQueue { sender, receiver, waker: OnceLock::new() }
        };
        Self { queues: (0..shard_count).map(mailbox).collect(), peek_timeout, find: Arc::new(find) }
    }

    /// Registers a shard to receive connections from other shards. Idempotent.
    pub(crate) fn register(&self, handle: &Handle, serve: impl Fn(&Handle, Admitted) + 'static) {
        let Some(mailbox) = self.queues.get(usize::from(handle.shard().0)) else { return };
        if mailbox.waker.set(handle.waker()).is_err() {
            return;
        }
        let receiver = mailbox.receiver.clone();
        handle.add_source(move |handle| {
            for Handoff { socket, peer, permit } in receiver.try_iter().take(TAKE_COUNT_MAX) {
                match TcpStream::from_std(socket.into()) {
                    Ok(stream) => serve(handle, Admitted { stream, peer, permit }),
                    Err(_) => handle.0.counters.accept_errors.add(1),
                }
            }
            !receiver.is_empty()
        });
    }

    /// Moves a connection to its home shard, or returns it if it stays here.
    pub(crate) async fn hand_off(&self, handle: &Handle, admitted: Admitted) -> Option<Admitted> {
        let mut seen = 0;
        let home =
            timeout(self.peek_timeout, self.find_home_shard(&admitted.stream, &mut seen)).await;
        if seen > 0 {
            sys::set_receive_low_water(&admitted.stream, 1);
        }
        let remote_shard = home.ok().flatten().filter(|home| *home != handle.shard());
        let Some(mailbox) = remote_shard.and_then(|home| self.queues.get(usize::from(home.0)))
        else {
            return Some(admitted);
        };
        // The runtime cannot release ownership of its descriptor.
        let socket = sys::duplicate(&admitted.stream).ok();
        let Some(socket) = socket.filter(|socket| admitted.permit.allows(socket.as_raw_fd()))
        else {
            return Some(admitted);
        };
        let Admitted { peer, permit, .. } = admitted;
        // The queue holds a receiver, so this cannot fail.
        let _ = mailbox.sender.send(Handoff { socket, peer, permit });
        if let Some(waker) = mailbox.waker.get() {
            waker.wake();
        }
        None
    }

    /// Peeks again whenever more data arrives, because a proxy sends its PROXY header separately.
    /// Leaves the socket's low-water mark above `seen`.
    async fn find_home_shard(&self, stream: &TcpStream, seen: &mut usize) -> Option<ShardId> {
        loop {
            stream.readable(false).await.ok()?;
            let (size, home) = self.peek(stream)?;
            if let Poll::Ready(home) = home {
                return home;
            }
            // A wake-up without new data means that the peer closed.
            if size == *seen || size >= PEEK_SIZE {
                return None;
            }
            *seen = size;
            sys::set_receive_low_water(stream, size + 1);
        }
    }

    /// Returns the number of available bytes and the shard they select.
    fn peek(&self, stream: &TcpStream) -> Option<(usize, Poll<Option<ShardId>>)> {
        let mut bytes = Vec::with_capacity(PEEK_SIZE);
        let size = sys::peek(stream, &mut bytes).ok()?;
        Some((size, (self.find)(&mut bytes)))
    }
}

impl fmt::Debug for ShardAffinity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardAffinity").finish_non_exhaustive()
    }
}
