//! A mock webhook receiver that accepts and records events. It also records the mock hook's stalls.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jindou_core::model::{
    id::RaftGroupId,
    webhook_event::{Dispatch, WebhookEvent},
};
use jindou_workload::CHANGES_CHANNEL;

use crate::{
    history::{History, HookStall, Offline, Sighting, Source, Status, reported_online},
    runtime::Executor,
};

#[derive(Default)]
pub struct WebhookReceiver {
    statuses: RefCell<Vec<Status>>,
    /// The last status event number per Raft group, because a new leader may redeliver earlier
    /// ones.
    last: RefCell<BTreeMap<RaftGroupId, u64>>,
    offline: RefCell<Vec<Offline>>,
    sightings: RefCell<Vec<Sighting>>,
    hook_stalls: RefCell<Vec<HookStall>>,
}

impl WebhookReceiver {
    pub fn receive(&self, dispatch: &Dispatch) {
        match &dispatch.event {
            WebhookEvent::Stored(_) | WebhookEvent::Changed(_) => {}
            WebhookEvent::Offline { message, uids } => {
                let (id, at) = (message.id, Executor::current().now_ns());
                let events = uids.iter().map(|uid| Offline { uid: uid.to_string(), id, at });
                self.offline.borrow_mut().extend(events);
                if &*message.channel.id == CHANGES_CHANNEL {
                    let seen =
                        Sighting::new(Source::OfflineEvent, at, at, message.seq, &message.payload);
                    self.sightings.borrow_mut().extend(seen);
                }
            }
            WebhookEvent::Status(item) => {
                let mut last = self.last.borrow_mut();
                let last = last.entry(dispatch.raft_group).or_default();
                if *last < dispatch.number {
                    *last = dispatch.number;
                    self.statuses.borrow_mut().push(status_of(item));
                }
            }
        }
    }

    pub fn record_hook_stall(&self, sender: &str, delay: Duration) {
        let start = Executor::current().now_ns();
        let end = start + u64::try_from(delay.as_nanos()).expect("a short delay");
        self.hook_stalls.borrow_mut().push(HookStall { sender: sender.to_owned(), start, end });
    }

    /// The users last reported online.
    pub fn online(&self) -> BTreeSet<String> {
        let statuses = self.statuses.borrow();
        let online = reported_online(&statuses).into_iter().filter(|(_, is_online)| *is_online);
        online.map(|(uid, _)| uid.to_owned()).collect()
    }

    /// Whether `msg.offline` has named this user since a time.
    pub fn has_offline_event(&self, uid: &str, since: u64) -> bool {
        self.offline.borrow().iter().any(|event| event.at >= since && event.uid == uid)
    }

    /// Moves the recorded events into the history.
    pub fn drain_into(&self, history: &mut History) {
        history.statuses = self.statuses.take();
        history.offline = self.offline.take();
        history.changes.sightings.extend(self.sightings.take());
        history.hook_stalls = self.hook_stalls.take();
    }
}

/// Reads uid, device flag, online, connection, and two counts (docs/develop/webhooks.md#useronlinestatus).
fn status_of(item: &str) -> Status {
    let parts: Vec<&str> = item.rsplitn(6, '-').collect();
    let [_, _, _, online, flag, uid] = parts[..] else { panic!("malformed status item {item}") };
    let device_flag = flag.parse().expect("a device flag");
    Status { uid: uid.to_owned(), device_flag, is_online: online == "1" }
}
