//! Counters and histograms of a messaging workload.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    engine::schedule::Window,
    report::progress::Progress,
    stats::{latency::Latency, series::Series},
    verify::{history::Samples, ledger::Unresolved},
};

/// The counters of a run. `window_*` fields cover only the measurement window.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Counts {
    /// SENDs of the whole run.
    pub(crate) sent: u64,
    /// Successful SENDACKs.
    pub(crate) acked: u64,
    /// SENDACKs with reason 15: the message may be stored.
    pub(crate) unknown: u64,
    /// Open-loop sends that were due and never written.
    pub(crate) not_offered: u64,
    /// Definite rejections, by reason.
    pub(crate) refused: BTreeMap<u8, u64>,
    /// Expected RECVs for all messages that were not rejected.
    pub(crate) owed: u64,
    /// First deliveries of a message to a receiver.
    pub(crate) delivered: u64,
    /// Repeated deliveries, and RECVs of rejected messages that have left the ledger.
    pub(crate) duplicates: u64,
    /// Duplicates with a new seq: the message was stored more than once.
    pub(crate) stored_again: u64,
    /// Duplicates that violate the protocol: repeated SENDACKs, and RECVs repeated too soon or
    /// after the server read the RECVACK.
    pub(crate) doubled: u64,
    /// RECVs with a seq below one seen before on that connection.
    pub(crate) disordered: u64,
    /// RECVs delivered to the wrong connection.
    pub(crate) misdelivered: u64,
    /// RECVs of messages of other runs.
    pub(crate) foreign: u64,
    /// Connections lost, with the reason of the first.
    pub(crate) lost: u64,
    pub(crate) lost_why: Option<String>,
    /// Successful SENDACKs within the window.
    pub(crate) window_acked: u64,
    /// First RECVs within the window.
    pub(crate) window_delivered: u64,
    /// Scheduled time to SENDACK, for messages scheduled within the window.
    pub(crate) ack_latency: Latency,
    /// The same for rejected sends.
    pub(crate) rejection_latency: Latency,
    /// SENDACK latency of direct and of group messages, in mixed workloads.
    pub(crate) kinds: [Latency; 2],
    /// Scheduled time to RECV.
    pub(crate) recv_latency: Latency,
    /// Scheduled time to the last receiver's RECV.
    pub(crate) last_latency: Latency,
    /// Scheduled time to the actual SEND.
    pub(crate) lateness: Latency,
    /// Dial to CONNACK, for planned reconnects, and their retries.
    pub(crate) reconnects: Latency,
    pub(crate) redials: u64,
    /// Whether server backpressure delayed open-loop sends.
    pub(crate) held_back: bool,
    /// Time series of the measurement window.
    pub(crate) series: Series,
    /// Acknowledged messages sampled for this thread's history check.
    #[serde(skip)]
    pub(crate) samples: Samples,
    /// Messages unresolved at the end of the run.
    pub(crate) rest: Unresolved,
}

impl Counts {
    /// Empty counts to merge others into.
    pub(crate) fn new() -> anyhow::Result<Counts> {
        Counts::for_window(Window { start: 0, begin: 0, end: 0 })
    }

    /// Empty counts for a measurement window.
    pub(crate) fn for_window(window: Window) -> anyhow::Result<Counts> {
        Ok(Counts {
            sent: 0,
            acked: 0,
            unknown: 0,
            not_offered: 0,
            refused: BTreeMap::new(),
            owed: 0,
            delivered: 0,
            duplicates: 0,
            stored_again: 0,
            doubled: 0,
            disordered: 0,
            misdelivered: 0,
            foreign: 0,
            lost: 0,
            lost_why: None,
            window_acked: 0,
            window_delivered: 0,
            ack_latency: Latency::new()?,
            rejection_latency: Latency::new()?,
            kinds: [Latency::new()?, Latency::new()?],
            recv_latency: Latency::new()?,
            last_latency: Latency::new()?,
            lateness: Latency::new()?,
            reconnects: Latency::new()?,
            redials: 0,
            held_back: false,
            series: Series::new(window.begin, window.end),
            samples: Samples::default(),
            rest: Unresolved::default(),
        })
    }

    /// A snapshot for the progress line.
    pub(crate) fn progress(&self, now: u64) -> Progress {
        let refused: u64 = self.refused.values().sum();
        Progress {
            done: self.acked,
            errors: refused + self.unknown + self.lost,
            p50: self.series.last_quantile(now, 0.5),
            p99: self.series.last_quantile(now, 0.99),
        }
    }

    /// Merges the counts of another thread.
    pub(crate) fn merge(&mut self, other: &Counts) -> anyhow::Result<()> {
        self.sent += other.sent;
        self.acked += other.acked;
        self.unknown += other.unknown;
        self.not_offered += other.not_offered;
        for (reason, n) in &other.refused {
            *self.refused.entry(*reason).or_default() += n;
        }
        self.owed += other.owed;
        self.delivered += other.delivered;
        self.duplicates += other.duplicates;
        self.stored_again += other.stored_again;
        self.doubled += other.doubled;
        self.disordered += other.disordered;
        self.misdelivered += other.misdelivered;
        self.foreign += other.foreign;
        self.lost += other.lost;
        self.lost_why = self.lost_why.take().or_else(|| other.lost_why.clone());
        self.window_acked += other.window_acked;
        self.window_delivered += other.window_delivered;
        self.ack_latency.merge(&other.ack_latency)?;
        for (own, other) in self.kinds.iter_mut().zip(&other.kinds) {
            own.merge(other)?;
        }
        self.rejection_latency.merge(&other.rejection_latency)?;
        self.recv_latency.merge(&other.recv_latency)?;
        self.last_latency.merge(&other.last_latency)?;
        self.lateness.merge(&other.lateness)?;
        self.reconnects.merge(&other.reconnects)?;
        self.redials += other.redials;
        self.held_back |= other.held_back;
        self.series.merge(&other.series)?;
        self.rest.undelivered += other.rest.undelivered;
        self.rest.unanswered += other.rest.unanswered;
        self.rest.phantoms += other.rest.phantoms;
        Ok(())
    }
}
