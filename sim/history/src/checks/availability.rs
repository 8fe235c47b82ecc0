//! G12 to G14: a cluster with a quorum accepts writes soon after any fault.

use std::{borrow::Cow, collections::BTreeMap, fmt, time::Duration};

use super::delivery::Members;
use crate::{
    Attempt, Facts, Fault, Findings, History, Kind, Limits, Message,
    record::{DISK_FULL, Outcome},
};

/// How long acknowledgements are examined after a failover starts.
const FAILOVER_WINDOW: u64 = 30_000_000_000;

/// An acknowledgement shows that the cluster was available, even if a forced recovery lost its message later.
/// So only rejections are checked without those losses, in `remaining`.
pub(crate) fn check(
    facts: &Facts<'_>,
    remaining: &Facts<'_>,
    limits: &Limits,
    findings: &mut Findings,
) {
    if facts.history.faults.is_empty() {
        return;
    }
    let heal = limits.heal.as_nanos() as u64;
    let waits = waits(facts, None);
    check_writes(facts.history, &waits, heal, findings);
    check_timeouts(facts.history, limits, findings);
    check_rejections(remaining, findings);
    for fault in &facts.history.faults {
        match fault.kind {
            Kind::Kill | Kind::Wipe | Kind::Vanish | Kind::Pause
                if fault.quorum && fault.nodes.len() == 1 =>
            {
                let waits = failover_waits(facts, &waits, fault);
                check_failover(facts.history, &waits, fault, limits, findings);
            }
            Kind::Stop | Kind::Join if fault.quorum => {
                check_one_retry(facts, fault, limits, findings);
                check_no_failure(facts, fault, limits, findings);
            }
            _ => {}
        }
        if fault.kind == Kind::Join {
            check_balance(facts.history, fault, findings);
        }
    }
}

/// Per channel, the intervals with pending sends and no acknowledgement.
type Waits<'a> = BTreeMap<&'a str, Vec<(u64, u64)>>;

/// The waits that G13 limits. A node that vanishes or freezes closes no connection, so its own clients
/// wait for their timeouts, whatever the cluster does.
fn failover_waits<'a, 'w>(
    facts: &Facts<'a>,
    all: &'w Waits<'a>,
    fault: &Fault,
) -> Cow<'w, Waits<'a>> {
    match fault.kind {
        Kind::Vanish | Kind::Pause => Cow::Owned(waits(facts, Some(fault))),
        _ => Cow::Borrowed(all),
    }
}

/// With a `silent` fault, a message is pending only while another node has its latest attempt.
fn waits<'a>(facts: &Facts<'a>, silent: Option<&Fault>) -> Waits<'a> {
    let mut channels: BTreeMap<&str, Vec<(u64, u64)>> = BTreeMap::new();
    let end = facts.history.attempts.iter().map(|attempt| attempt.sent).max().unwrap_or(0);
    let end = end.max(facts.history.settled);
    for (key, message) in &facts.messages {
        let acked = match message.acked {
            Some(acked) => acked,
            None if message.attempts.iter().any(|attempt| attempt.is_rejected()) => continue,
            None => end,
        };
        let pending = channels.entry(key.0).or_default();
        let Some(fault) = silent else {
            pending.push((acked, message.scheduled));
            continue;
        };
        let mut since = None;
        for attempt in &message.attempts {
            if fault.nodes.contains(&attempt.node) && attempt.sent <= fault.end {
                pending.extend(since.take().map(|since| (attempt.sent, since)));
            } else {
                since.get_or_insert(attempt.sent);
            }
        }
        pending.push((acked, since.unwrap_or(acked)));
    }
    let mut out = Waits::new();
    for (channel, mut all) in channels {
        all.sort_unstable();
        // The earliest scheduled time among messages acknowledged here or later.
        let mut owed = u64::MAX;
        let mut places: Vec<(u64, u64)> = Vec::new();
        for (acked, wanted) in all.iter().rev() {
            owed = owed.min(*wanted);
            places.push((owed, *acked));
        }
        places.reverse();
        let mut last = 0;
        for (owed, acked) in places {
            let from = owed.max(last);
            if acked > from {
                out.entry(channel).or_default().push((from, acked));
            }
            last = acked;
        }
    }
    out
}

/// G12: every channel accepts writes within the recovery time while there is a quorum. Each fault
/// restarts that time, because a writer may fail over to the node that is partitioned next.
fn check_writes(history: &History, waits: &Waits<'_>, heal: u64, findings: &mut Findings) {
    let excuse = |fault: &Fault| {
        let end = if fault.quorum { fault.start } else { fault.end };
        (fault.start, end)
    };
    let mut excused: Vec<(u64, u64)> = history.faults.iter().map(excuse).collect();
    excused.sort_unstable();
    for (channel, waits) in waits {
        for (from, to) in waits {
            let mut from = *from;
            let mut longest = (0, from);
            for (start, end) in &excused {
                if *start < *to && *end > from {
                    longest = longest.max((start.saturating_sub(from), from));
                    from = *end;
                }
            }
            longest = longest.max((to.saturating_sub(from), from));
            if longest.0 > heal {
                let wait = Duration::from_nanos(longest.0);
                let text = format!(
                    "{channel} acknowledged nothing for {wait:?} from {}, despite a quorum",
                    longest.1
                );
                findings.add("G12", text);
            }
        }
    }
}

/// Every request gets a result or a retryable error.
fn check_timeouts(history: &History, limits: &Limits, findings: &mut Findings) {
    for silence in &history.silences {
        // A partitioned node must still respond to its clients.
        let touched = |fault: &Fault| {
            let during = fault.start <= silence.to && fault.end >= silence.from;
            let harmed = match fault.kind {
                Kind::Cut | Kind::Flap | Kind::Join | Kind::DiskFull => false,
                Kind::Kill | Kind::Pause | Kind::Vanish | Kind::Wipe | Kind::Stop | Kind::Slow => {
                    fault.nodes.contains(&silence.node)
                }
            };
            during && harmed
        };
        let wait = silence.to - silence.from;
        if Duration::from_nanos(wait) >= limits.response && !history.faults.iter().any(touched) {
            let (what, node) = (&silence.what, silence.node);
            let wait = Duration::from_nanos(wait);
            findings.add("G12", format!("node {node} did not respond to {what} within {wait:?}"));
        }
    }
}

/// Payloads up to this size fit a RECV frame regardless of its other fields.
const SAFE_PAYLOAD_SIZE: usize = 700 << 10;

/// Whether the attempt was rejected for its size, independently of cluster state.
fn is_too_large(attempt: &Attempt) -> bool {
    attempt.is_rejected() && attempt.payload.len() > SAFE_PAYLOAD_SIZE
}

/// No cluster state may cause a permanent rejection of a member's message, which would not be
/// retried.
fn check_rejections(facts: &Facts<'_>, findings: &mut Findings) {
    let members = Members::new(&facts.history.memberships);
    let fits = |attempt: &&Attempt| attempt.payload.len() <= SAFE_PAYLOAD_SIZE;
    let rejected = facts.history.attempts.iter().filter(|attempt| attempt.is_rejected());
    for attempt in rejected.filter(fits).filter(|attempt| !attempt.is_rate_limited()) {
        let (channel, sender) = (&attempt.channel, &attempt.sender);
        let is_expected = attempt.outcome == Outcome::Refused { reason: DISK_FULL }
            && facts.history.faults.iter().any(|fault| fault.fills_disks_at(attempt.sent));
        if !is_expected && members.is_definite_member(channel, sender, attempt.sent, u64::MAX) {
            let (number, outcome) = (&attempt.client_msg_no, attempt.outcome);
            findings.add("G12", format!("{channel}: {number} of {sender} ended with {outcome:?}"));
        }
    }
}

/// The distribution across channels of the longest acknowledgement gap.
#[derive(Clone, Copy, Debug, Default)]
pub struct Gaps {
    pub channels: usize,
    pub p50: Duration,
    pub p99: Duration,
    pub max: Duration,
}

impl fmt::Display for Gaps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { channels, p50, p99, max } = self;
        write!(f, "p50 {p50:.0?}, p99 {p99:.0?}, max {max:.0?} over {channels} channels")
    }
}

/// Examines the waits that overlap `from..=to`. `measure` gets the channel and the wait.
fn longest(
    waits: &Waits<'_>,
    (from, to): (u64, u64),
    measure: impl Fn(&str, (u64, u64)) -> u64,
) -> Gaps {
    let one = |(channel, waits): (&&str, &Vec<(u64, u64)>)| {
        let overlap = waits.iter().filter(|(start, end)| *end >= from && *start <= to);
        overlap.map(|wait| measure(channel, *wait)).max().unwrap_or(0)
    };
    let mut all: Vec<u64> = waits.iter().map(one).collect();
    all.sort_unstable();
    let at = |share: usize| {
        let place = (all.len() * share).div_ceil(100).max(1) - 1;
        Duration::from_nanos(all.get(place).copied().unwrap_or(0))
    };
    Gaps { channels: all.len(), p50: at(50), p99: at(99), max: at(100) }
}

/// Gaps of every fault, in the order of the faults.
pub fn gaps(history: &History) -> Vec<Gaps> {
    let facts = Facts::build(history, &mut Findings::default());
    let waits = waits(&facts, None);
    let of = |fault: &Fault| {
        let period = (fault.start, until(history, fault));
        longest(&failover_waits(&facts, &waits, fault), period, |_, (start, end)| end - start)
    };
    history.faults.iter().map(of).collect()
}

/// The end of the period attributed to a fault.
fn until(history: &History, fault: &Fault) -> u64 {
    let later = history.faults.iter().map(|other| other.start).filter(|at| *at > fault.start);
    later.min().unwrap_or(u64::MAX).min(fault.end.max(fault.start.saturating_add(FAILOVER_WINDOW)))
}

/// G13: every channel resumes acknowledging soon after one node fails.
fn check_failover(
    history: &History,
    waits: &Waits<'_>,
    fault: &Fault,
    limits: &Limits,
    findings: &mut Findings,
) {
    // This is not a single-node failure if other nodes are still recovering.
    let just = limits.failover.as_nanos() as u64;
    let is_isolated =
        |other: &Fault| other.start >= fault.start || other.end.saturating_add(just) < fault.start;
    if limits.has_back_to_back_faults && !history.faults.iter().all(is_isolated) {
        return;
    }
    let to = until(history, fault);
    // A gap that extends into the next fault is attributed to that fault.
    let is_next_apart = to > fault.start + just && history.faults.iter().any(|it| it.start == to);
    let last = if limits.has_back_to_back_faults || is_next_apart { to } else { u64::MAX };
    let gaps = longest(waits, (fault.start, to), |channel, (start, end)| {
        let end = end.min(last);
        end - start - stalled_time(history, channel, (start, end))
    });
    if gaps.p99 > limits.failover {
        findings.add("G13", format!("after {:?} of {:?}: {gaps}", fault.kind, fault.nodes));
    }
}

/// The part of a wait in which the hook held up one of the channel's senders.
fn stalled_time(history: &History, channel: &str, (mut from, to): (u64, u64)) -> u64 {
    let mut total = 0;
    for stall in &history.hook_stalls {
        let (start, end) = (stall.start.max(from), stall.end.min(to));
        let is_held = |sent: &Attempt| sent.channel == channel && sent.sender == stall.sender;
        if start < end && history.attempts.iter().any(is_held) {
            total += end - start;
            from = end;
        }
    }
    total
}

fn planned_rule(fault: &Fault) -> &'static str {
    if fault.kind == Kind::Stop { "G13" } else { "G14" }
}

/// G13, G14: a join fails no send, and a graceful stop fails none on another node. Leaders and replicas
/// keep moving afterwards, so this applies until the next fault.
fn check_no_failure(facts: &Facts<'_>, fault: &Fault, limits: &Limits, findings: &mut Findings) {
    let faults = &facts.history.faults;
    let starts = faults.iter().map(|other| other.start);
    let next = starts.filter(|start| *start > fault.start).min().unwrap_or(u64::MAX);
    let mut failed = Vec::new();
    for Message { attempts, .. } in facts.messages.values() {
        for (index, attempt) in attempts.iter().enumerate() {
            let failed_by = attempts.get(index + 1).map_or(u64::MAX, |retry| retry.sent);
            let is_shed = limits.has_overload && attempt.is_rate_limited();
            if attempt.acked().is_none()
                && !is_shed
                && !is_too_large(attempt)
                && attempt.sent < next
                && failed_by >= fault.start
                && !faults.iter().any(|other| explains(other, attempt, failed_by, limits))
            {
                failed.push(attempt);
            }
        }
    }
    if let Some(first) = failed.iter().min_by_key(|attempt| attempt.sent) {
        let Attempt { client_msg_no, node, sent, outcome, .. } = first;
        let (count, kind, nodes) = (failed.len(), fault.kind, &fault.nodes);
        let text = format!(
            "{kind:?} of {nodes:?}: {count} sends failed, first {client_msg_no} on node {node} at {sent}: {outcome:?}"
        );
        findings.add(planned_rule(fault), text);
    }
}

/// Whether a fault may fail an attempt that was retried at `failed_by`.
fn explains(fault: &Fault, attempt: &Attempt, failed_by: u64, limits: &Limits) -> bool {
    let recovered = fault.end.saturating_add(limits.failover.as_nanos() as u64);
    fault.start <= failed_by
        && match fault.kind {
            Kind::Join if fault.quorum => false,
            Kind::Stop if fault.quorum => {
                fault.nodes.contains(&attempt.node) && attempt.sent <= fault.end
            }
            _ => attempt.sent <= recovered,
        }
}

/// G13, G14: each shutdown or join costs a message at most one retry, also on the stopping node.
fn check_one_retry(facts: &Facts<'_>, fault: &Fault, limits: &Limits, findings: &mut Findings) {
    let others = || facts.history.faults.iter().filter(|other| !std::ptr::eq(*other, fault));
    let mut failed = facts.messages.iter().filter(|(_, Message { attempts, .. })| {
        let retries = attempts.iter().skip(1).map(|retry| retry.sent).chain([u64::MAX]);
        let failures = attempts.iter().zip(retries).filter(|&(attempt, failed_by)| {
            attempt.acked().is_none()
                && !(is_too_large(attempt) || attempt.is_rate_limited())
                && attempt.sent <= fault.end
                && failed_by >= fault.start
                && !others().any(|other| explains(other, attempt, failed_by, limits))
        });
        failures.count() > 1
    });
    if let Some((key, message)) = failed.next() {
        let (count, kind, nodes) = (1 + failed.count(), fault.kind, &fault.nodes);
        let outcomes: Vec<_> = message.attempts.iter().map(|attempt| attempt.outcome).collect();
        let text = format!(
            "{kind:?} of {nodes:?}: {count} messages failed more than once, as {key:?}: {outcomes:?}"
        );
        findings.add(planned_rule(fault), text);
    }
}

/// G14: replicas and leaders are balanced across all nodes, including the new one.
fn check_balance(history: &History, fault: &Fault, findings: &mut Findings) {
    let Some(spread) = history.spreads.iter().rfind(|spread| spread.at >= fault.end) else {
        return;
    };
    let missing = fault.nodes.iter().find(|node| !spread.nodes.contains_key(*node));
    if let Some(node) = missing {
        findings.add("G14", format!("node {node} joined but hosts no Raft group"));
    }
    let uneven = |numbers: &mut dyn Iterator<Item = u32>| {
        let (mut low, mut high) = (u32::MAX, 0);
        for number in numbers {
            (low, high) = (low.min(number), high.max(number));
        }
        high.saturating_sub(low) > 1
    };
    if uneven(&mut spread.nodes.values().map(|counts| counts.0)) {
        findings.add("G14", format!("replicas are unbalanced: {:?}", spread.nodes));
    }
    if uneven(&mut spread.nodes.values().map(|counts| counts.1)) {
        findings.add("G14", format!("leaders are unbalanced: {:?}", spread.nodes));
    }
}
