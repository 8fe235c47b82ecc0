#![expect(clippy::unwrap_used, reason = "tests")]

use std::{cell::Cell, future::ready, rc::Rc, sync::Arc};

use bytes::Bytes;
use futures::{FutureExt as _, future::LocalBoxFuture};
use jindou_core::{
    effect::{Now, RemoteTarget},
    model::{
        content_epoch::{SEQ_MARGIN, next_epoch, seq_offset},
        id::ShardId,
    },
    request::{Failure, Reply, Request, Target},
};
use jindou_storage::{Completion, MemoryLog, MemoryState, completions};

use super::*;
use crate::{
    NoPeers, Options, Router, Runtime, Setup,
    adapter::runtime::spawn,
    control::{
        Control, ControlShared, DiskPositions, Host, HostError, message::NodeChange,
        tests::settings,
    },
    multi_raft::Groups,
};

/// A host that cannot reach any peer.
struct IsolatedHost {
    groups: Groups,
    router: Router,
    positions: Arc<DiskPositions>,
    /// The disk position in its last handshake.
    advertised: Rc<Cell<u64>>,
    is_writable: Cell<bool>,
}

impl IsolatedHost {
    fn new() -> Self {
        let (node, log) = (NodeId(1), Arc::new(MemoryLog::new()));
        let (sender, receiver) = completions(ShardId(0), Arc::new(|| {}));
        let router = Router::new(node, 1, 4);
        let positions = Arc::new(DiskPositions::new(log.clone()));
        let groups = Groups::new(Setup {
            node,
            log,
            state: Arc::new(MemoryState::new()),
            wal: None,
            completions: sender,
            sink: Rc::new(|_| ()),
            transport: Rc::new(NoPeers),
            router: router.clone(),
            positions: positions.clone(),
            options: Options::default(),
        })
        .unwrap();
        let handle = groups.clone();
        spawn(async move {
            while let Ok(completion) = receiver.recv_async().await {
                if let Completion::Response { token, result } = completion {
                    handle.on_completion(token, result);
                }
            }
        });
        Self { groups, router, positions, advertised: Rc::default(), is_writable: true.into() }
    }
}

impl Host for IsolatedHost {
    fn groups(&self) -> &Groups {
        &self.groups
    }

    fn router(&self) -> &Router {
        &self.router
    }

    fn positions(&self) -> &Arc<DiskPositions> {
        &self.positions
    }

    fn shard(&self) -> ShardId {
        ShardId(0)
    }

    fn now(&self) -> Now {
        Now { unix_ms: 1_000_000, mono_ms: 1_000, mono_us: 1_000_000 }
    }

    fn random_bytes(&self) -> Result<[u8; 32], HostError> {
        Ok([7; 32])
    }

    fn listen(&self) -> Result<(), HostError> {
        Ok(())
    }

    fn set_peer(&self, _: NodeId, _: Vec<String>) {}

    fn peers(&self) -> Vec<(NodeId, bool)> {
        Vec::new()
    }

    fn set_identity(&self, _: u64, _: Option<&Bytes>) {}

    fn set_format(&self, _: u8) {}

    fn directory_format(&self) -> u8 {
        jindou_core::entry::FORMAT
    }

    fn raise_directory_format(&self, _: u8) -> LocalBoxFuture<'_, Result<(), HostError>> {
        Box::pin(async { Ok(()) })
    }

    fn set_content_epoch(&self, _: u64) {}

    fn set_cluster_time(&self, _: ClusterTime) {}

    fn set_probe_result(&self, _: &jindou_core::effect::ProbeResult) {}

    fn set_id_times(&self, _: i64, _: i64) {}

    fn request_member(
        &self,
        _: NodeId,
        _: RemoteTarget,
        _: Bytes,
    ) -> LocalBoxFuture<'static, Result<Bytes, HostError>> {
        ready(Err(HostError::Link("there is no link".into()))).boxed_local()
    }

    fn request_address(
        &self,
        _: String,
        _: Bytes,
    ) -> LocalBoxFuture<'static, Result<(NodeId, Bytes), HostError>> {
        self.advertised.set(self.positions.own());
        ready(Err(HostError::Link("connection closed after the handshake".into()))).boxed_local()
    }

    fn request_shard(
        &self,
        _: ShardId,
        _: ControlRequest,
    ) -> LocalBoxFuture<'static, ControlResponse> {
        ready(ControlResponse::Done).boxed_local()
    }

    fn request(&self, _: Target, _: Request) -> LocalBoxFuture<'static, Reply> {
        let reply =
            if self.is_writable.get() { Reply::Done } else { Reply::Failed(Failure::NoLeader) };
        ready(reply).boxed_local()
    }

    fn report(&self, _: String) -> LocalBoxFuture<'static, Result<String, HostError>> {
        ready(Ok(String::new())).boxed_local()
    }

    fn set_waiting(&self, _: Option<String>) {}

    fn set_quorum_loss(&self, _: Option<String>) {}
}

/// Peers remember the position, and would report a false rollback after the next restart.
#[test]
fn single_node_does_not_overstate_its_disk_position() {
    Runtime::new(1).block_on(async {
        let host = IsolatedHost::new();
        let advertised = host.advertised.clone();
        for record_writes in 1..=5 {
            let record =
                NodeRecord { alone_in: Some(9), notes: record_writes, ..NodeRecord::default() };
            host.groups.save_node_record(&record).await.unwrap();
        }
        let control = Control::new(Rc::new(host), Arc::new(ControlShared::new(settings(1))));
        Bootstrap::new(&control.client, &control.record, &control.ids).load_record().await.unwrap();
        assert_eq!(advertised.get(), 1, "only node records were written");
    });
}

#[test]
fn hop_count_from_a_peer_does_not_overflow() {
    Runtime::new(1).block_on(async {
        let shared = Arc::new(ControlShared::new(settings(1)));
        let control = Control::new(Rc::new(IsolatedHost::new()), shared);
        let request = ControlRequest::Node { node: 2, change: NodeChange::Drain, hops: u8::MAX };
        let expected = ControlResponse::retryable("the metadata group's leader is changing");
        assert_eq!(control.handle(request).await, expected);
    });
}

#[test]
fn discarded_fork_skips_seqs_once_although_an_earlier_epoch_is_unpublished() {
    Runtime::new(1).block_on(async {
        let host = Rc::new(IsolatedHost::new());
        let control = Control::new(host.clone(), Arc::new(ControlShared::new(settings(1))));
        control.metadata().observe_content_epoch(next_epoch(0, 0));
        for (is_writable, margins) in [(false, 4), (false, 4), (true, 4), (true, 7)] {
            host.is_writable.set(is_writable);
            assert_eq!(control.discard_fork().await.is_ok(), is_writable);
            assert_eq!(seq_offset(control.metadata().content_epoch()) / SEQ_MARGIN, margins);
        }
    });
}
