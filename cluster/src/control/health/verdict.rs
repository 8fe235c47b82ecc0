//! Combines the probes with the node's own condition into the result of /health.
//!
//! Probes alone would mislead a load balancer in two ways. They cannot tell that the node is about
//! to stop or holds all requests, and if the shard that runs them is stuck, their last result stays
//! good for ever. So local [`Conditions`] take precedence, and a result expires.

use std::{collections::BTreeSet, time::Duration};

use jindou_core::{model::id::RaftGroupId, release::PREVIOUS};

use super::{Availability, Readiness};
use crate::METADATA_GROUP;

/// The groups are probed every few seconds. An older result means that a shard of this node is stuck.
const PROBE_AGE_MAX: Duration = Duration::from_secs(8);

/// What takes a node out of service, whatever groups it can use. By default nothing does.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    /// Its storage or a shard has failed.
    pub has_failed: bool,
    pub is_disk_stalled: bool,
    pub is_draining: bool,
    /// The cluster's entry format; 0 until it is known.
    pub format: u8,
    /// Why a pause rejects clients and backends, if one does.
    pub pause: Option<&'static str>,
}

/// Why a node should receive no traffic, in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Failed,
    DiskStalled,
    Draining,
    ServesNothing,
    NotReady,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// `None` if the node should receive traffic.
    pub fault: Option<Fault>,
    /// What keeps it from being ready, for the operator.
    pub obstacle: Option<String>,
}

impl Conditions {
    pub fn is_stopping(self) -> bool {
        self.is_draining || self.has_failed
    }

    /// Whether the node takes no traffic for reasons of its own.
    pub fn is_withdrawn(self) -> bool {
        self.is_stopping() || self.is_disk_stalled || self.suspension().is_some()
    }

    /// Why the node holds all requests of clients, if it does.
    fn suspension(self) -> Option<&'static str> {
        // Shards write no format older than the previous release's. A new cluster has one too,
        // until all its members have reported.
        if (1..PREVIOUS.entry_format).contains(&self.format) {
            return Some("writes are suspended until every member has started on this release");
        }
        self.pause
    }

    /// The verdict on a node whose probes found `readiness`, this long ago.
    pub fn verdict(self, readiness: Readiness, probe_age: Duration) -> Verdict {
        let obstacle = self.obstacle(readiness, probe_age);
        let fault = if self.has_failed {
            Some(Fault::Failed)
        } else if self.is_disk_stalled {
            Some(Fault::DiskStalled)
        } else if self.is_draining {
            Some(Fault::Draining)
        } else if readiness == Readiness::ServesNothing {
            Some(Fault::ServesNothing)
        } else if readiness != Readiness::Ready || obstacle.is_some() {
            Some(Fault::NotReady)
        } else {
            None
        };
        Verdict { fault, obstacle }
    }

    fn obstacle(self, readiness: Readiness, probe_age: Duration) -> Option<String> {
        if let Some(text) = self.suspension() {
            return Some(text.to_owned());
        }
        if probe_age > PROBE_AGE_MAX {
            return Some("a shard of this node is not responding".to_owned());
        }
        match readiness {
            Readiness::Outranked { by } => {
                Some(format!("node {} can use more Raft groups than this node", by.0))
            }
            Readiness::Flapping => Some("links to other nodes keep failing".to_owned()),
            Readiness::Starting | Readiness::ServesNothing | Readiness::Ready => None,
        }
    }
}

/// The latest round of probes. Times are measured from the start of the node.
#[derive(Clone, Debug)]
pub struct LatestRound {
    availability: Availability,
    ended: Duration,
    has_been_ready: bool,
}

impl LatestRound {
    pub fn at_startup(group_count: u16) -> Self {
        let availability = Availability::at_startup(group_count);
        Self { availability, ended: Duration::ZERO, has_been_ready: false }
    }

    /// Records a round. Once the node has been ready, logs what has changed.
    pub fn record(&mut self, new: &Availability, now: Duration) {
        if self.has_been_ready {
            log_changes(&self.availability, new);
        } else if new.readiness == Readiness::Ready {
            self.has_been_ready = true;
            // Groups that were unavailable throughout the startup have not been logged yet.
            let ideal = Availability { readiness: Readiness::Ready, unavailable: BTreeSet::new() };
            log_changes(&ideal, new);
        }
        self.availability = new.clone();
        self.ended = now;
    }

    pub fn has_been_ready(&self) -> bool {
        self.has_been_ready
    }

    /// The groups that this node cannot use.
    pub fn unavailable(&self) -> &BTreeSet<RaftGroupId> {
        &self.availability.unavailable
    }

    /// Whether recent probes have found a Raft group available.
    pub fn serves(&self, raft_group: RaftGroupId, now: Duration) -> bool {
        !self.unavailable().contains(&raft_group) && self.age(now) < PROBE_AGE_MAX
    }

    pub fn verdict(&self, conditions: Conditions, now: Duration) -> Verdict {
        conditions.verdict(self.availability.readiness, self.age(now))
    }

    fn age(&self, now: Duration) -> Duration {
        now.saturating_sub(self.ended)
    }
}

fn log_changes(old: &Availability, new: &Availability) {
    let name = |raft_group: &RaftGroupId| match *raft_group {
        METADATA_GROUP => "metadata".to_owned(),
        other => other.0.to_string(),
    };
    let groups: Vec<String> = new.unavailable.difference(&old.unavailable).map(name).collect();
    if !groups.is_empty() {
        tracing::error!(
            groups = groups.join(","),
            "Raft groups unavailable: no leader with a quorum, or no progress"
        );
    }
    if let (Readiness::Ready, Readiness::Outranked { by }) = (old.readiness, new.readiness) {
        tracing::warn!(peer = by.0, "node not ready: a peer can use more Raft groups");
    }
    if (old.readiness, new.readiness) == (Readiness::Ready, Readiness::Flapping) {
        tracing::warn!("node not ready: its links to other nodes keep failing");
    }
}

#[cfg(test)]
mod tests {
    use jindou_core::model::id::NodeId;

    use super::*;

    const NOW: Duration = Duration::from_secs(60);

    fn probed(readiness: Readiness) -> LatestRound {
        let mut round = LatestRound::at_startup(2);
        round.record(&Availability { readiness, unavailable: BTreeSet::new() }, NOW);
        round
    }

    fn fault(round: &LatestRound, now: Duration) -> Option<Fault> {
        round.verdict(Conditions::default(), now).fault
    }

    #[test]
    fn unhealthy_until_ready() {
        assert_eq!(fault(&LatestRound::at_startup(2), Duration::ZERO), Some(Fault::ServesNothing));
        for readiness in
            [Readiness::Starting, Readiness::Flapping, Readiness::Outranked { by: NodeId(2) }]
        {
            let round = probed(readiness);
            assert_eq!(fault(&round, NOW), Some(Fault::NotReady));
            assert!(!round.has_been_ready());
        }
    }

    #[test]
    fn stuck_shard_is_unhealthy() {
        let round = probed(Readiness::Ready);
        assert_eq!(fault(&round, NOW), None);
        let later = NOW + PROBE_AGE_MAX + Duration::from_millis(10);
        assert_eq!(fault(&round, later), Some(Fault::NotReady));
        assert!(!round.serves(RaftGroupId(0), later));
    }
}
