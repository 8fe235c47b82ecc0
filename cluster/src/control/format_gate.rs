//! Keeps entries away from a data directory or a release that is too old for them (decision 0014).
//!
//! A format is enabled once all members have prepared their directories. That misses a node that
//! joins meanwhile or returns on an old disk, so link handshakes compare formats too.

use std::sync::atomic::{AtomicU8, Ordering::SeqCst};

use jindou_core::{model::id::NodeId, release::PREVIOUS};

use super::admission::AdmissionError;

/// This node's entry formats, shared by all shards.
#[derive(Debug, Default)]
pub struct FormatGate {
    readable: AtomicU8,
    prepared: AtomicU8,
    enabled: AtomicU8,
    /// The newest readable format that a member is known to have prepared.
    required: AtomicU8,
}

impl FormatGate {
    /// Publishes the formats of a durable node record.
    pub(super) fn set(&self, readable: u8, prepared: u8, enabled: u8) {
        self.readable.store(readable, SeqCst);
        self.prepared.store(prepared.max(enabled).max(PREVIOUS.entry_format).min(readable), SeqCst);
        self.enabled.store(enabled, SeqCst);
    }

    /// The newest format that this node may store. No member writes a newer one.
    pub fn prepared(&self) -> u8 {
        self.prepared.load(SeqCst)
    }

    /// The format that this node must prepare before it accepts a member's links.
    pub(super) fn required(&self) -> u8 {
        self.required.load(SeqCst)
    }

    pub(super) fn encode(&self) -> [u8; 2] {
        [self.readable.load(SeqCst), self.prepared()]
    }

    /// Checks the formats of an authenticated member.
    pub(super) fn admit(
        &self,
        peer: NodeId,
        formats: Option<[u8; 2]>,
    ) -> Result<(), AdmissionError> {
        let Some([readable, prepared]) = formats else {
            return Err(AdmissionError::Denied(format!(
                "node {} runs a release before {}: upgrade it",
                peer.0, PREVIOUS.name
            )));
        };
        if readable < self.enabled.load(SeqCst) {
            return Err(AdmissionError::Denied(format!(
                "the cluster uses an entry format that node {} cannot read: it is too late for a rollback, so upgrade that node",
                peer.0
            )));
        }
        let required = prepared.min(self.readable.load(SeqCst));
        if required > self.prepared() {
            self.required.fetch_max(required, SeqCst);
            return Err(AdmissionError::Retry("the data directory format is being raised".into()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: u8 = PREVIOUS.entry_format;
    const NEW: u8 = OLD + 1;

    #[test]
    fn unprepared_node_prepares_before_it_links_to_a_prepared_one() {
        let gate = FormatGate::default();
        gate.set(NEW, 0, OLD);
        assert_eq!((gate.admit(NodeId(2), Some(gate.encode())), gate.required()), (Ok(()), 0));
        let admit = || gate.admit(NodeId(2), Some([NEW, NEW]));
        assert!(matches!(admit(), Err(AdmissionError::Retry(_))));
        gate.set(NEW, gate.required(), OLD);
        assert_eq!(admit(), Ok(()));
    }

    #[test]
    fn previous_release_is_admitted_until_the_format_is_enabled() {
        let [old, new] = <[FormatGate; 2]>::default();
        old.set(OLD, 0, OLD);
        new.set(NEW, NEW, OLD);
        assert_eq!(old.admit(NodeId(1), Some(new.encode())), Ok(()));
        assert_eq!(new.admit(NodeId(2), Some(old.encode())), Ok(()));
        new.set(NEW, NEW, NEW);
        assert!(matches!(new.admit(NodeId(2), Some(old.encode())), Err(AdmissionError::Denied(_))));
    }

    #[test]
    fn member_that_reports_no_formats_is_denied() {
        let gate = FormatGate::default();
        gate.set(NEW, 0, OLD - 1);
        assert!(matches!(gate.admit(NodeId(2), None), Err(AdmissionError::Denied(_))));
    }
}
