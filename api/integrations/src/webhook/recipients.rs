//! What msg.offline says about its recipients: who has muted the chat, and their unread totals for app
//! icon badges (`webhook.unreadOn`). Workers cannot read these, so they query the message's shard.

use std::{
    rc::Rc,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use flume::RecvTimeoutError;
use futures::{StreamExt as _, future::ready, stream};
use jindou_api::Api;
use jindou_cluster::{AsyncRuntime as _, Runtime};
use jindou_core::model::{
    id::{Name, RaftGroupId, ShardId, message_time_ms},
    message::{Message, SharedMessage},
};
use jindou_net::Handle;

use crate::shards::{ShardQueues, Shards};

/// With more recipients, totals are omitted because counting would delay the event too long.
pub(super) const UID_COUNT_MAX: usize = 1_000;
/// Recipients counted concurrently.
const CONCURRENCY: usize = 16;
/// After this timeout, the event is sent without the mutes, or without totals.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Counting costs several times as much as the rest of an event, so a busy group could occupy all workers and delay
/// everybody's events. Of the events with more recipients than one round of counting, only one at a time is therefore
/// counted beyond this age.
const LATE_MS: u128 = 250;
/// How often a waiting worker checks whether to give up, and repeats a failed lookup.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// One total per recipient; `None` if unavailable.
pub(super) type Totals = Vec<Option<u64>>;

enum Lookup {
    Muted { message: SharedMessage, uids: Vec<Name>, reply: flume::Sender<Option<Vec<bool>>> },
    Totals(CountRequest),
}

struct CountRequest {
    message: SharedMessage,
    /// Each with whether they have muted the message's chat.
    uids: Vec<(Name, bool)>,
    reply: flume::Sender<Totals>,
}

/// Asks the shards about recipients. Cheap to clone.
#[derive(Clone)]
pub(super) struct Recipients {
    shards: ShardQueues<Lookup>,
    /// Held while a late event is counted. See [`LATE_MS`].
    late_permit: Arc<Mutex<()>>,
    have_shards_exited: Arc<AtomicBool>,
}

impl Recipients {
    pub(super) fn new(shards: &Shards) -> Self {
        Self {
            shards: shards.queues(),
            late_permit: Arc::default(),
            have_shards_exited: Arc::default(),
        }
    }

    pub(super) fn set_shards_exited(&self) {
        self.have_shards_exited.store(true, Ordering::Relaxed);
    }

    /// Blocks to learn whether each recipient has muted the message's chat; `None` if unavailable.
    pub(super) fn muted(
        &self,
        raft_group: RaftGroupId,
        message: &SharedMessage,
        uids: &[Name],
    ) -> Option<Vec<bool>> {
        let (started, (reply, response_rx)) = (Instant::now(), flume::bounded(1));
        let ask = || {
            let (message, uids, reply) = (message.clone(), uids.to_vec(), reply.clone());
            self.shards
                .send(self.shards.shard_of(raft_group), Lookup::Muted { message, uids, reply });
        };
        ask();
        while started.elapsed() < TIMEOUT && !self.have_shards_exited.load(Ordering::Relaxed) {
            match response_rx.recv_timeout(CHECK_INTERVAL) {
                Ok(Some(muted)) => return Some(muted),
                Ok(None) => {
                    thread::sleep(CHECK_INTERVAL);
                    ask();
                }
                Err(_) => {}
            }
        }
        None
    }

    /// Blocks for the totals of a message's recipients; empty if unavailable.
    pub(super) fn totals(
        &self,
        raft_group: RaftGroupId,
        message: &SharedMessage,
        uids: &[Name],
        muted: &[bool],
    ) -> Totals {
        let (started, mut permit) = (Instant::now(), None);
        let mut may_count = || {
            if permit.is_none() && uids.len() > CONCURRENCY && is_late(message) {
                permit = self.late_permit.try_lock().ok();
                return permit.is_some();
            }
            started.elapsed() < TIMEOUT
        };
        if uids.len() > UID_COUNT_MAX || !may_count() {
            return Totals::new();
        }
        let (reply, response_rx) = flume::bounded(1);
        let uids = uids.iter().cloned().zip(muted.iter().copied()).collect();
        let request = CountRequest { message: message.clone(), uids, reply };
        self.shards.send(self.shards.shard_of(raft_group), Lookup::Totals(request));
        loop {
            match response_rx.recv_timeout(CHECK_INTERVAL) {
                Err(RecvTimeoutError::Timeout) if may_count() => {}
                result => return result.unwrap_or_default(),
            }
        }
    }

    /// Makes a shard serve lookups.
    pub(super) fn serve(&self, handle: &Handle, shard: ShardId, api: &Rc<Api>) {
        let Some(queue) = self.shards.receiver(shard) else {
            return;
        };
        let api = api.clone();
        handle.add_source(move |_| {
            for lookup in queue.try_iter() {
                drop(Runtime::spawn(answer(api.clone(), lookup)));
            }
            false
        });
    }
}

fn is_late(message: &Message) -> bool {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // The ID has milliseconds, but is from another node's clock, and is ahead of it after a restart.
    let second_ms = message.timestamp.saturating_mul(1_000);
    let stored_ms = message_time_ms(message.id).clamp(second_ms, second_ms.saturating_add(999));
    now.as_millis() >= u128::from(stored_ms.unsigned_abs()) + LATE_MS
}

async fn answer(api: Rc<Api>, lookup: Lookup) {
    match lookup {
        Lookup::Muted { message, uids, reply } => {
            let _ = reply.send(api.muted_among(&message, &uids).await);
        }
        Lookup::Totals(request) => count(&api, request).await,
    }
}

async fn count(api: &Api, request: CountRequest) {
    let CountRequest { message, uids, reply } = request;
    // Once the requester has given up, further reads would only add to an overload.
    let wanted = stream::iter(&uids).take_while(|_| ready(!reply.is_disconnected()));
    let totals = wanted
        .map(|(uid, is_muted)| api.unread_total(uid, (!is_muted).then_some(&*message)))
        .buffered(CONCURRENCY);
    let _ = reply.send(totals.collect().await);
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::{super::testing::message_of, *};

    impl Recipients {
        pub(in crate::webhook) fn without_shards() -> Self {
            Self { have_shards_exited: Arc::new(true.into()), ..Self::new(&Shards::new(1)) }
        }
    }

    #[test]
    fn failed_lookup_of_mutes_is_repeated() {
        let recipients = Recipients::new(&Shards::new(1));
        let requests = recipients.shards.receiver(ShardId(0)).unwrap();
        let message = Arc::new(message_of(1, 0));
        thread::scope(|scope| {
            let muted = scope.spawn(|| recipients.muted(RaftGroupId(0), &message, &["u".into()]));
            for answer in [None, Some(vec![true])] {
                if let Lookup::Muted { reply, .. } = requests.recv().unwrap() {
                    reply.send(answer).unwrap();
                }
            }
            assert_eq!(muted.join().unwrap(), Some(vec![true]));
        });
    }

    #[test]
    fn only_one_late_large_event_is_counted_at_a_time() {
        let counter = Recipients::new(&Shards::new(1));
        let requests = counter.shards.receiver(ShardId(0)).unwrap();
        let totals = |timestamp, uid_count| {
            let message = Arc::new(Message { timestamp, ..message_of(1, 0) });
            counter.totals(
                RaftGroupId(0),
                &message,
                &vec![Name::from("u"); uid_count],
                &vec![false; uid_count],
            )
        };
        let (late, fresh, large) = (0, i64::from(u32::MAX), CONCURRENCY + 1);
        thread::scope(|scope| {
            let is_counted = |timestamp, uid_count| {
                let counting = scope.spawn(move || totals(timestamp, uid_count));
                let Ok(Lookup::Totals(request)) = requests.recv() else { return false };
                request.reply.send(vec![Some(1)]).unwrap();
                counting.join().unwrap() == [Some(1)]
            };
            let first = scope.spawn(|| totals(late, large));
            let unanswered = requests.recv().unwrap();
            assert!(totals(late, large).is_empty() && requests.is_empty());
            assert!(is_counted(fresh, large) && is_counted(late, CONCURRENCY));
            drop(unanswered);
            first.join().unwrap();
            assert!(is_counted(late, large));
        });
    }
}
