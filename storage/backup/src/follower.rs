//! Copies the change feed of all groups to the destination, and finds consistent cuts in it.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::{
    ClusterInfo, Error, SourceError,
    client::{Client, check_size},
    cut::{Checkpoint, Cut, Dependencies},
    entries,
    repository::Repository,
    segment::Block,
    series::{OBJECT_BYTES, Writer},
};

const LEASE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Follower<'a> {
    client: Client<'a>,
    cluster: &'a ClusterInfo,
    /// By group, the last entry that was read. A group is absent before its snapshot and after a
    /// gap.
    cursors: BTreeMap<u16, u64>,
    lease_renewed: Instant,
    pub(crate) writer: Writer,
    pub(crate) bytes_read: u64,
    pub(crate) newest_entry_ms: u64,
}

impl<'a> Follower<'a> {
    pub(crate) fn new(
        client: Client<'a>,
        cluster: &'a ClusterInfo,
        repository: &Repository,
        name: String,
    ) -> Self {
        Self {
            client,
            cluster,
            cursors: BTreeMap::new(),
            lease_renewed: Instant::now(),
            writer: Writer::new(repository, name, OBJECT_BYTES),
            bytes_read: 0,
            newest_entry_ms: 0,
        }
    }

    pub(crate) fn follow(&mut self, group: u16, after: u64) {
        self.cursors.insert(group, after);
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
    /// Fails with a gap if any group needs a snapshot.
    pub(crate) fn checkpoint(&mut self) -> Result<Checkpoint, Error> {
        let client = self.client;
        let time_ms = client.source.now_ms();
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
        if !client.retry(|| client.source.cluster())?.has_history_of(self.cluster) {
            return Err(Error::Interrupted("the cluster's ID or content epoch changed"));
        }
        if !self.position()?.contains(&cut) {
            return Err(Error::Interrupted("an entry depends on one that was not applied"));
        }
        Ok(Checkpoint { time_ms, cut })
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
            for entry in entries(&page) {
                let entry = entry.ok().filter(|entry| Some(entry.index) == cursor.checked_add(1));
                let entry =
                    entry.ok_or(Error::Interrupted("the cluster returned an invalid feed"))?;
                cursor = entry.index;
                self.newest_entry_ms = self.newest_entry_ms.max(entry.time_ms);
                dependencies.add(group, &entry);
            }
            Block::Page(group, &page).write(&mut self.writer)?;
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
