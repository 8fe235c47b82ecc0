//! Updates long user lists in chunks, so that other work on the shard waits for one chunk at most.
//! A request that fails midway is partly applied; retrying completes it.

use bytes::Bytes;
use jindou_core::{
    model::{
        channel_info::{List, ListChange},
        id::{ChannelId, Name},
        scan::{Scan, ScanPage, ScanQuery, ScanRows},
    },
    request::{Failure, Removal, Reply, Request, Target},
    util::map::Set,
};

use super::erase;
use crate::state::ApiState;

/// Uids that one entry adds or removes.
const CHUNK_MAX: usize = 1_000;

/// The state that the channel must have throughout an update, which otherwise stops with
/// [`Failure::Conflict`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Any,
    Open,
    Disbanded,
}

/// The members that a write adds to a channel.
#[derive(Clone, Default)]
pub(super) struct NewMembers {
    pub(super) uids: Vec<Name>,
    /// Whether all other members are removed afterwards.
    pub(super) reset: bool,
}

/// Creates the channel if necessary, and adds members.
pub(super) async fn write_channel(
    api: &ApiState,
    channel: &ChannelId,
    members: NewMembers,
    condition: Condition,
) -> Reply {
    if api.settings.pauses.admit_write().is_err() {
        return Reply::Failed(Failure::WritesPaused);
    }
    let mut update = Update { condition, ..Update::new(api, channel, List::Members) };
    let request = |reset, members| Request::WriteChannel {
        channel: channel.clone(),
        info: None,
        reset,
        members,
    };
    let result = if members.reset {
        update.replace(members.uids, request).await
    } else {
        update.write_chunks(&members.uids, |chunk| request(false, chunk)).await
    };
    result.map_or_else(Reply::Failed, |()| Reply::Done)
}

/// Changes a list.
pub(super) async fn change_list(
    api: &ApiState,
    channel: &ChannelId,
    list: List,
    change: ListChange,
    uids: Vec<Name>,
) -> Reply {
    run(Update::new(api, channel, list), change, uids).await
}

/// Clears a list while its channel stays disbanded.
pub(super) async fn erase_list(api: &ApiState, channel: &ChannelId, list: List) -> Reply {
    let update = Update { condition: Condition::Disbanded, ..Update::new(api, channel, list) };
    run(update, ListChange::Clear, Vec::new()).await
}

async fn run(mut update: Update<'_>, change: ListChange, uids: Vec<Name>) -> Reply {
    let Update { channel, list, .. } = update;
    let request =
        |change, uids| Request::ChangeList { channel: channel.clone(), list, change, uids };
    let replacement =
        |is_whole, uids| request(if is_whole { change } else { ListChange::Add }, uids);
    let result = match change {
        ListChange::Add | ListChange::Remove => {
            update.write_chunks(&uids, |chunk| request(change, chunk)).await
        }
        // An empty allow list admits every member; a partial one would reject users who are allowed before and after.
        ListChange::Set | ListChange::Clear if list == List::Allow => {
            update.write(request(change, uids)).await
        }
        ListChange::Set | ListChange::Clear => update.replace(uids, replacement).await,
    };
    result.map_or_else(Reply::Failed, |()| Reply::Done)
}

/// Issues the shard requests of one list update sequentially.
struct Update<'a> {
    api: &'a ApiState,
    channel: &'a ChannelId,
    list: List,
    condition: Condition,
    has_written: bool,
}

impl<'a> Update<'a> {
    fn new(api: &'a ApiState, channel: &'a ChannelId, list: List) -> Self {
        Self { api, channel, list, condition: Condition::Any, has_written: false }
    }

    /// Makes `uids` the whole list. `request(true, _)` replaces the list in one entry, `request(false, _)` adds to
    /// it. Uids that stay are on the list throughout.
    async fn replace(
        &mut self,
        uids: Vec<Name>,
        mut request: impl FnMut(bool, Vec<Name>) -> Request,
    ) -> Result<(), Failure> {
        if uids.len() > CHUNK_MAX || self.page(None).await?.1.is_some() {
            self.write_chunks(&uids, |chunk| request(false, chunk)).await?;
            self.remove_all_except(&uids).await?;
        }
        // After the steps this entry normally changes nothing, but it makes the last of concurrent calls win.
        match self.write(request(true, uids)).await {
            Err(Failure::TooLarge) if self.has_written => Ok(()),
            result => result,
        }
    }

    async fn remove_all_except(&mut self, retained: &[Name]) -> Result<(), Failure> {
        let retained: Set<&Name> = retained.iter().collect();
        let mut after = None;
        loop {
            let (mut uids, next) = self.page(after).await?;
            uids.retain(|uid| !retained.contains(uid));
            if !uids.is_empty() {
                let (channel, list) = (self.channel.clone(), self.list);
                self.write(Request::ChangeList { channel, list, change: ListChange::Remove, uids })
                    .await?;
            }
            if next.is_none() {
                return Ok(());
            }
            after = next;
        }
    }

    /// One page of the stored list, and the cursor of the next.
    async fn page(&self, after: Option<Bytes>) -> Result<(Vec<Name>, Option<Bytes>), Failure> {
        let raft_group = self.api.node.raft_group_of(&self.channel.id);
        let query = ScanQuery::List { channel: self.channel.clone(), list: self.list };
        let scan = Scan { raft_group, query, after, count_max: CHUNK_MAX };
        if let Reply::Scanned(page) = self.request(Request::Scan(Box::new(scan))).await?
            && let ScanPage { rows: ScanRows::List(rows), next } = *page
        {
            return Ok((rows.into_iter().map(|(uid, _)| uid).collect(), next));
        }
        Err(Failure::Storage)
    }

    /// Writes at least one request: it may create the channel.
    async fn write_chunks(
        &mut self,
        uids: &[Name],
        mut request: impl FnMut(Vec<Name>) -> Request,
    ) -> Result<(), Failure> {
        for chunk in uids.chunks(CHUNK_MAX).chain(uids.is_empty().then_some(uids)) {
            self.write(request(chunk.to_vec())).await?;
        }
        Ok(())
    }

    async fn write(&mut self, request: Request) -> Result<(), Failure> {
        self.request(request).await?;
        self.has_written = true;
        Ok(())
    }

    async fn request(&self, request: Request) -> Result<Reply, Failure> {
        let reply = self.request_on_condition(request).await;
        let Reply::Failed(failure) = reply else { return Ok(reply) };
        let claims_no_change = matches!(
            failure,
            Failure::Busy | Failure::NoLeader | Failure::DiskFull | Failure::WritesPaused
        );
        Err(if claims_no_change && self.has_written { Failure::Timeout } else { failure })
    }

    /// Each request waits for its whole timeout, because only then can it no longer take effect.
    async fn request_on_condition(&self, request: Request) -> Reply {
        let send = |request| self.api.node.request(Target::Id(self.channel.id.clone()), request);
        if self.condition == Condition::Disbanded
            && let Request::ChangeList { list, change, uids, .. } = request
        {
            return erase::remove(self.api, self.channel, Removal::List { list, change, uids })
                .await;
        }
        if self.condition == Condition::Open
            && let Request::WriteChannel { reset, members, .. } = &request
            && !members.is_empty()
        {
            let (channel, reset, members) = (self.channel.clone(), *reset, members.clone());
            let reply = send(Request::WriteOpenChannel { channel, reset, members }).await;
            // Until an upgrade from 0.5.0 has finished, leaders cannot check the channel.
            if reply != Reply::Failed(Failure::Unsupported) {
                return reply;
            }
        }
        send(request).await
    }
}

#[cfg(test)]
mod tests;
