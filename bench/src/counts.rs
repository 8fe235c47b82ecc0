//! What a run of connections that send and receive has counted.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::history::Samples;
use crate::latency::Latency;
use crate::ledger::Rest;
use crate::live::Told;
use crate::schedule::Window;
use crate::series::Series;

/// What a run has counted. Windowed figures are of the measuring time only.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Counts {
    /// SENDs of the whole run.
    pub(crate) sent: u64,
    /// SENDACKs with success.
    pub(crate) acked: u64,
    /// SENDACKs with reason 15: the message may be stored.
    #[serde(default)]
    pub(crate) unknown: u64,
    /// Open-loop sends that were due and never written.
    #[serde(default)]
    pub(crate) not_offered: u64,
    /// Definite rejections, by reason.
    pub(crate) refused: BTreeMap<u8, u64>,
    /// RECVs that there have to be, of all messages that were not refused.
    pub(crate) owed: u64,
    /// RECVs, the first of each message at each receiver.
    pub(crate) delivered: u64,
    /// Further ones of the same message at the same receiver, and RECVs of settled refusals.
    pub(crate) duplicates: u64,
    /// Those of them with another seq than before: the message was stored more than once.
    pub(crate) stored_again: u64,
    /// Those that the protocol does not allow: SENDACKs, and RECVs whose RECVACK the server had, or that came again at once.
    pub(crate) doubled: u64,
    /// RECVs with a seq below one seen before on that connection.
    pub(crate) disordered: u64,
    /// RECVs at a connection they were not for.
    pub(crate) misdelivered: u64,
    /// RECVs of messages of other runs.
    pub(crate) foreign: u64,
    /// Connections lost, with the reason of the first.
    pub(crate) lost: u64,
    pub(crate) lost_why: Option<String>,
    /// SENDACKs with success within the window.
    pub(crate) window_acked: u64,
    /// First RECVs within the window.
    pub(crate) window_delivered: u64,
    /// From the intended moment to SENDACK, of messages intended within the window.
    pub(crate) ack_latency: Latency,
    /// The same of persons' and of groups' messages, where a run has both.
    pub(crate) kinds: [Latency; 2],
    /// From there to RECV.
    pub(crate) recv_latency: Latency,
    /// From there to the RECV of the last receiver.
    pub(crate) last_latency: Latency,
    /// From the intended moment until the generator got round to the SEND.
    pub(crate) lateness: Latency,
    /// A server that did not read held messages of the open loop back.
    pub(crate) held_back: bool,
    /// How the measuring time went.
    pub(crate) series: Series,
    /// Acknowledged messages to be looked for in the history.
    #[serde(skip)]
    pub(crate) samples: Samples,
    /// What is open at the end.
    pub(crate) rest: Rest,
}

impl Counts {
    /// Of nothing, to add others to.
    pub(crate) fn new() -> anyhow::Result<Counts> {
        Counts::of(Window { start: 0, begin: 0, end: 0 })
    }

    /// Of a run that measures then.
    pub(crate) fn of(window: Window) -> anyhow::Result<Counts> {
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
            kinds: [Latency::new()?, Latency::new()?],
            recv_latency: Latency::new()?,
            last_latency: Latency::new()?,
            lateness: Latency::new()?,
            held_back: false,
            series: Series::new(window.begin, window.end),
            samples: Samples::default(),
            rest: Rest::default(),
        })
    }

    /// How far it is, for those who watch.
    pub(crate) fn told(&self, now: u64) -> Told {
        let refused: u64 = self.refused.values().sum();
        Told {
            done: self.acked,
            errors: refused + self.unknown + self.lost,
            p99: self.series.last_p99(now),
        }
    }

    /// Adds those of another thread.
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
        self.recv_latency.merge(&other.recv_latency)?;
        self.last_latency.merge(&other.last_latency)?;
        self.lateness.merge(&other.lateness)?;
        self.held_back |= other.held_back;
        self.series.merge(&other.series)?;
        self.samples.merge(&other.samples);
        self.rest.undelivered += other.rest.undelivered;
        self.rest.unanswered += other.rest.unanswered;
        self.rest.phantoms += other.rest.phantoms;
        Ok(())
    }
}
