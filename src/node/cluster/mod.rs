//! Runs the control plane (`jindou_cluster::control`) over real peer links.
//!
//! Envelopes and Raft frames bypass it: they pass directly between the links and the executor or
//! Raft groups (see `inbound`).

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any unexpected response variant is an error, including future ones"
)]

mod admin;
mod error;
mod health_monitor;
mod host;
mod inbound;
mod integrity;
mod mailbox;
mod metrics;
mod peer_admission;
mod peer_secret;
mod raft_log;
mod reports;
mod resilience;
mod secrets;
mod settings;

use std::{
    cell::{Cell, OnceCell},
    net::TcpListener,
    rc::Rc,
    sync::Arc,
    time::UNIX_EPOCH,
};

use anyhow::Context as _;
use jindou_cluster::{
    Groups, Options,
    control::{Control, ControlShared, DiskPositions},
};
use jindou_core::model::id::SlotLayout;
use jindou_net::{
    Admission, FdLimit, Handle, PerAddressLimit,
    link::{Identity, LinkSettings, Links},
};
use jindou_storage::Storage;

use self::peer_admission::PeerAdmission;
pub(super) use self::{
    admin::ClusterAdmin,
    inbound::{Inbound, LinkTransport},
    mailbox::Mailboxes,
    secrets::{logouts, manager_token},
    settings::ClusterSettings,
};
pub(crate) use self::{host::NodeHost, secrets::token_from};
use super::{health::NodeHealth, random, shard::ShardDeps};

/// Cluster state shared by all shards of the node.
#[derive(Clone)]
pub(crate) struct ClusterParts {
    settings: Arc<ClusterSettings>,
    pub(crate) common: Arc<ControlShared>,
    pub(crate) positions: Arc<DiskPositions>,
    identity: Arc<Identity>,
    pub(super) mailboxes: Mailboxes,
    incarnation: u64,
    admission: Admission,
}

impl ClusterParts {
    /// Creates the shared state from the node's storage.
    ///
    /// # Errors
    /// The OS random source failed.
    pub(super) fn new(
        mut settings: ClusterSettings,
        storage: &Storage,
        health: &Arc<NodeHealth>,
        descriptors: FdLimit,
    ) -> anyhow::Result<Self> {
        settings.control.written_ms = storage.written_ms();
        settings.control.directory_id = directory_id(storage);
        let common = Arc::new(ControlShared::new(settings.control.clone()));
        let positions = Arc::new(DiskPositions::new(storage.log()));
        let gate = PeerAdmission {
            common: common.clone(),
            positions: positions.clone(),
            health: health.clone(),
            negotiation: settings.negotiation.clone(),
            secret: settings.secret.clone(),
        };
        let random_bytes = || random::seed().context("failed to read random bytes");
        let secret = settings.secret.for_links(None);
        let incarnation =
            random_bytes()?.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        let shard_count = settings.control.shard_count;
        let identity = Identity::new(shard_count, 0, secret, random_bytes()?, Arc::new(gate));
        let mailboxes = Mailboxes::new(shard_count);
        let admission = Admission::with_fd_limit(descriptors, 0, PerAddressLimit::default());
        let settings = Arc::new(settings);
        Ok(Self { settings, common, positions, identity, mailboxes, incarnation, admission })
    }

    /// The links of one shard.
    pub(super) fn links(&self, handle: &Handle, inbound: Rc<Inbound>) -> Links {
        let control = &self.settings.control;
        let settings = LinkSettings {
            admission: self.admission.clone(),
            tls: self.settings.tls.clone(),
            ..LinkSettings::new(
                control.node,
                self.incarnation,
                control.shard_count,
                control.group_count,
            )
        };
        Links::new(handle.clone(), settings, self.identity.clone(), inbound)
    }

    /// The mapping from slots to Raft groups.
    pub(crate) fn layout(&self) -> SlotLayout {
        self.settings.layout
    }

    /// The options for this node's Raft groups.
    pub(super) fn options(&self) -> Options {
        Options { seed: self.incarnation, ..Options::default() }
    }

    /// Creates one shard's control plane and its host adapter.
    pub(super) fn control(
        &self,
        handle: &Handle,
        parts: &ShardDeps,
        links: &Links,
        groups: &Groups,
        listeners: Vec<TcpListener>,
    ) -> (Control, Rc<NodeHost>) {
        let host = Rc::new(NodeHost {
            handle: handle.clone(),
            links: links.clone(),
            identity: self.identity.clone(),
            has_id_times: Rc::default(),
            listeners: Cell::new(listeners),
            groups: groups.clone(),
            router: parts.router.clone(),
            storage: parts.storage.clone(),
            positions: self.positions.clone(),
            mailboxes: self.mailboxes.clone(),
            health: parts.health.clone(),
            restart: parts.restart.clone(),
            pauses: parts.pauses.clone(),
            layout: self.layout(),
            negotiation: self.settings.negotiation.clone(),
            secret: self.settings.secret.clone(),
            api: OnceCell::new(),
        });
        let control = Control::new(host.clone(), self.common.clone());
        let (source, source_host, mut seen) = (control.clone(), host.clone(), None);
        handle.add_source(move |_| {
            let version = source.metadata().version();
            if seen.replace(version) != Some(version) {
                source.on_metadata_changed();
            }
            mailbox::process_messages(&source, &source_host);
            false
        });
        (control, host)
    }
}

/// The birth time of the log directory. Copying tools cannot preserve it; renames, remounts and `chown` do.
fn directory_id(storage: &Storage) -> Option<u64> {
    let created = storage.dir().log().metadata().ok()?.created().ok()?;
    u64::try_from(created.duration_since(UNIX_EPOCH).ok()?.as_nanos()).ok()
}
