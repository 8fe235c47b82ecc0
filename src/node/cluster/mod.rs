//! Runs the control plane (`jindou_cluster::control`) over real peer links.
//!
//! Envelopes and Raft frames bypass it: they pass directly between the links and the executor or
//! Raft groups (see `inbound`).

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any unexpected response variant is an error, including future ones"
)]

mod drawn;
mod figures;
mod gate;
mod host;
mod inbound;
mod integrity;
mod logs;
mod mailbox;
mod monitor;
mod operator;
mod reports;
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
    control::{Common, Control, Positions},
};
use jindou_core::id::Slots;
use jindou_net::{
    Admission, Descriptors, Handle, PerAddress,
    link::{Identity, LinkSettings, Links, Secret},
};
use jindou_storage::Storage;

use self::gate::Gate;
pub(super) use self::{
    drawn::{has_older_nodes, logouts, manager_token},
    host::NodeHost,
    inbound::{Inbound, LinkTransport},
    mailbox::Mailboxes,
    operator::Operator,
    settings::ClusterSettings,
};
use super::{health::NodeHealth, process, shard::Parts};

/// Cluster state shared by all shards of the node.
#[derive(Clone)]
pub(super) struct ClusterParts {
    settings: Arc<ClusterSettings>,
    pub(super) common: Arc<Common>,
    pub(super) positions: Arc<Positions>,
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
        descriptors: Descriptors,
    ) -> anyhow::Result<Self> {
        settings.control.written_ms = storage.written_ms();
        settings.control.directory_id = directory_id(storage);
        let common = Arc::new(Common::new(settings.control.clone()));
        let positions = Arc::new(Positions::new(storage.log()));
        let slots = settings.slots;
        let gate = Gate {
            common: common.clone(),
            positions: positions.clone(),
            health: health.clone(),
            slots,
        };
        let dice = || process::seed().context("failed to read random bytes");
        let secret = settings.secret.as_deref().map(Secret::configured);
        let incarnation = dice()?.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        let shard_count = settings.control.shard_count;
        let identity = Identity::new(shard_count, 0, secret, dice()?, Arc::new(gate));
        let mailboxes = Mailboxes::new(shard_count);
        let admission = Admission::within(descriptors, 0, PerAddress::default());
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
                control.slot_count,
            )
        };
        Links::new(handle.clone(), settings, self.identity.clone(), inbound)
    }

    /// The mapping from slots to Raft groups.
    pub(super) fn slots(&self) -> Slots {
        self.settings.slots
    }

    /// The options for this node's Raft groups.
    pub(super) fn options(&self) -> Options {
        Options { seed: self.incarnation, ..Options::default() }
    }

    /// Creates one shard's control plane and its host adapter.
    pub(super) fn control(
        &self,
        handle: &Handle,
        parts: &Parts,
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
            positions: self.positions.clone(),
            mailboxes: self.mailboxes.clone(),
            health: parts.health.clone(),
            again: parts.again.clone(),
            slots: self.slots(),
            has_secret: self.settings.secret.is_some(),
            api: OnceCell::new(),
        });
        let control = Control::new(host.clone(), self.common.clone());
        let (source, beside, mut seen) = (control.clone(), host.clone(), None);
        handle.add_source(move |_| {
            let version = source.metadata().version();
            if seen.replace(version) != Some(version) {
                source.follow_metadata();
            }
            mailbox::take(&source, &beside);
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
