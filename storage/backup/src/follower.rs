//! Copies the change feed of all groups to the destination, and finds consistent cuts in it.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::{
    ClusterInfo, Entry, Error, SourceError, Time, Trust, Window, agreed_time,
    client::{Client, check_size},
    clock::SKEW_MAX_MS,
    cut::{Checkpoint, Cut, Dependencies},
    entries, exact,
    repository::Repository,
    segment::Block,
    series::Writer,
};

const LEASE_INTERVAL: Duration = Duration::from_secs(1);

/// An entry that seems to have taken longer to commit is misdated.
const COMMIT_MAX_MS: u64 = 30_000;

pub(crate) struct Follower<'a> {
    client: Client<'a>,
    cluster: &'a ClusterInfo,
    repository: Repository,
    /// By group, the last entry that was read. A group is absent before its snapshot and after a
    /// gap.
    cursors: BTreeMap<u16, u64>,
    lease_renewed: Instant,
    /// The time of the previous checkpoint. All later entries were acknowledged after it.
    previous_ms: u64,
    /// How far the cluster's time is ahead of the destination's, if that disputes it.
    lead_ms: u64,
    /// Since the previous checkpoint, a clock was disputed or an entry misdated.
    is_in_doubt: bool,
    /// The periods that cannot be restored exactly.
    pub(crate) inexact: Vec<Window>,
    pub(crate) writer: Writer,
    pub(crate) bytes_read: u64,
    pub(crate) newest_entry_ms: u64,
}

impl<'a> Follower<'a> {
    /// A backup or run must not contain records that are newer than the version that it declares.
    pub(crate) const FORMAT_RAISED: &'static str = "the cluster's format was raised";

    pub(crate) fn new(
        client: Client<'a>,
        cluster: &'a ClusterInfo,
        repository: &Repository,
        name: String,
    ) -> Self {
        Self {
            client,
            cluster,
            repository: repository.clone(),
            cursors: BTreeMap::new(),
            lease_renewed: Instant::now(),
            previous_ms: 0,
            lead_ms: 0,
            is_in_doubt: false,
            inexact: Vec::new(),
            writer: Writer::for_feed(repository, name),
            bytes_read: 0,
            newest_entry_ms: 0,
        }
    }

    pub(crate) fn follow(&mut self, group: u16, after: u64) {
        self.cursors.insert(group, after);
    }

    /// Follows all groups from a stored checkpoint.
    pub(crate) fn resume(&mut self, start: &Checkpoint) {
        (0..self.cluster.raft_groups).for_each(|group| self.follow(group, start.cut.get(group)));
        (self.previous_ms, self.is_in_doubt) = (start.time_ms, start.is_disputed);
    }

    /// The groups that need a snapshot.
    pub(crate) fn missing_groups(&self) -> Vec<u16> {
        (0..self.cluster.raft_groups).filter(|group| !self.cursors.contains_key(group)).collect()
    }

    /// Reads what is available. It never retries, so that one group does not delay the others.
    pub(crate) fn poll(&mut self) -> Result<(), Error> {
        let client = Client { retry_timeout: Duration::ZERO, ..self.client };
        let positions = if_available(self.positions(client))?;
        for (group, cursor) in self.cursors.clone() {
            let end = positions.as_ref().map_or(cursor.saturating_add(1), |cut| cut.get(group));
            if_available(self.read(client, group, end, &mut Dependencies::default()))?;
        }
        Ok(())
    }

    /// Reads up to a consistent cut that has everything acknowledged or read before this call.
    /// Its time is after the previous one's. Fails with a gap if any group needs a snapshot.
    pub(crate) fn checkpoint(&mut self) -> Result<Checkpoint, Error> {
        let client = self.client;
        let started = agreed_time(client.source, &self.repository);
        let is_disputed = started.trust == Trust::Disputed;
        self.lead_ms =
            if is_disputed { client.source.now_ms().saturating_sub(started.ms) } else { 0 };
        let known = self.position()?;
        // Whatever the known entries require was applied before now, so it is in this cut.
        let mut cut = self.positions(client)?;
        cut.include(&known);
        if cut != known {
            // Positions are not read at one instant. Whatever the first reading requires was
            // applied before it ended, so it is in the second.
            let end = self.positions(client)?;
            let mut dependencies = Dependencies::default();
            for group in 0..self.cluster.raft_groups {
                self.read(client, group, end.get(group).max(cut.get(group)), &mut dependencies)?;
            }
            cut = dependencies.round_up(cut);
        }
        let cluster = client.retry(|| client.source.cluster())?;
        if cluster.record_version > self.cluster.record_version {
            return Err(Error::Interrupted(Self::FORMAT_RAISED));
        }
        if !cluster.has_history_of(self.cluster) {
            return Err(Error::Interrupted("the cluster's ID or content epoch changed"));
        }
        if !self.position()?.contains(&cut) {
            return Err(Error::Interrupted("an entry depends on one that was not applied"));
        }
        Ok(self.date(cut, started))
    }

    /// Completes a checkpoint, and records the period since the previous one if it is in doubt.
    fn date(&mut self, cut: Cut, started: Time) -> Checkpoint {
        let (ended, earliest_ms) = (self.client.source.time(), self.previous_ms.saturating_add(1));
        let time_ms = started.ms.max(earliest_ms);
        let is_trusted = started.trust != Trust::Disputed && ended.trust != Trust::Disputed;
        let is_disputed = !is_trusted || time_ms - started.ms > SKEW_MAX_MS;
        if std::mem::replace(&mut self.is_in_doubt, is_disputed) || is_disputed {
            // If a trusted clock is behind the previous checkpoint, that one was dated too late.
            let from_ms = if is_trusted { earliest_ms.min(started.ms) } else { earliest_ms };
            let to_ms =
                ended.ms.saturating_sub(self.lead_ms).max(time_ms).max(self.newest_entry_ms);
            exact::add(&mut self.inexact, Window { from_ms, to_ms });
        }
        self.previous_ms = time_ms;
        Checkpoint { time_ms, cut, is_disputed }
    }

    /// Moves an entry's time between the previous checkpoint and `now_ms`, where its
    /// acknowledgement lies. One that is far outside then affects no other period.
    fn correct(&mut self, entry: &mut Entry<'_>, now_ms: u64) {
        if entry.time_ms == 0 {
            return;
        }
        let is_late = entry.time_ms > now_ms.saturating_add(SKEW_MAX_MS);
        let is_early = entry.time_ms.saturating_add(COMMIT_MAX_MS) < self.previous_ms;
        self.is_in_doubt |= is_late || is_early;
        let time_ms = if is_late { now_ms } else { entry.time_ms };
        entry.time_ms = time_ms.max(self.previous_ms.saturating_add(1));
        self.newest_entry_ms = self.newest_entry_ms.max(entry.time_ms);
    }

    fn position(&self) -> Result<Cut, SourceError> {
        let cursors = (0..self.cluster.raft_groups).map(|group| self.cursors.get(&group).copied());
        cursors.collect::<Option<_>>().map(Cut).ok_or(SourceError::Gap)
    }

    fn positions(&mut self, client: Client<'_>) -> Result<Cut, Error> {
        let positions = client.retry(|| {
            self.keep_lease();
            client.source.positions()
        })?;
        if positions.len() != usize::from(self.cluster.raft_groups) {
            return Err(Error::Interrupted("the number of Raft groups changed"));
        }
        Ok(Cut(positions))
    }

    /// A failure is ignored, because an expired lease shows as a gap.
    fn keep_lease(&mut self) {
        if self.lease_renewed.elapsed() >= LEASE_INTERVAL {
            drop(self.client.source.renew_lease());
            self.lease_renewed = Instant::now();
        }
    }

    /// Reads a group's entries through at least `end`, or stops following it at a gap.
    fn read(
        &mut self,
        client: Client<'_>,
        group: u16,
        end: u64,
        dependencies: &mut Dependencies,
    ) -> Result<(), Error> {
        while let Some(mut cursor) = self.cursors.get(&group).copied().filter(|at| *at < end) {
            let page = client.retry(|| {
                self.keep_lease();
                let page = Some(client.source.feed(group, cursor)?).filter(|page| !page.is_empty());
                page.ok_or_else(|| SourceError::Unavailable("a replica is behind".into()))
            });
            if matches!(page, Err(Error::Source(SourceError::Gap))) {
                self.cursors.remove(&group);
                break;
            }
            let page = check_size(page?)?;
            let now_ms = client.source.now_ms().saturating_sub(self.lead_ms);
            let mut corrected = Vec::with_capacity(page.len());
            for entry in entries(&page) {
                let entry = entry.ok().filter(|entry| Some(entry.index) == cursor.checked_add(1));
                let mut entry =
                    entry.ok_or(Error::Interrupted("the cluster returned an invalid feed"))?;
                cursor = entry.index;
                self.correct(&mut entry, now_ms);
                entry.encode(&mut corrected);
                dependencies.add(group, &entry);
            }
            Block::Page(group, &corrected).write(&mut self.writer)?;
            self.bytes_read += page.len() as u64;
            self.cursors.insert(group, cursor);
        }
        Ok(())
    }
}

fn if_available<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Source(SourceError::Unavailable(_))) => Ok(None),
        result => result.map(Some),
    }
}
