//! Senders whose history is checked against a restored cluster. Many messages are the first of a
//! direct chat, which creates conversations in other Raft groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use jindou_backup::now_ms;
use jindou_history::{
    Attempt, Conversation, Counts, History, Membership, Outcome, Read, Stored, assert_holds,
};
use jindou_testkit::{api::Api, client::Channel, eventually};
use serde_json::json;

use super::post;

/// Receives every message, and never reads one.
const READER: &str = "reader";
const GROUP_COUNT: usize = 12;
/// Per sender, so that one conversation sync returns them all.
const CHAT_COUNT_MAX: usize = 150;
const PACE: Duration = Duration::from_millis(30);

/// Histories by the reader's name for the channel.
pub type Histories = BTreeMap<String, Vec<Stored>>;

pub struct Load {
    start: Instant,
    start_unix_ms: u64,
    /// The start times of the sends that are not in `attempts` yet.
    in_flight: Mutex<BTreeSet<u64>>,
    attempts: Mutex<Vec<Attempt>>,
}

pub fn group(number: usize) -> Channel {
    Channel::group(&format!("group{}", number % GROUP_COUNT))
}

impl Load {
    pub fn new(api: &Api) -> Arc<Self> {
        for Channel { id, kind } in (0..GROUP_COUNT).map(group) {
            let body =
                json!({"channel_id": id, "channel_type": kind, "subscribers": ["ann", READER]});
            post(api, "/channel", &body);
        }
        let (in_flight, attempts) = Default::default();
        Arc::new(Self { start: Instant::now(), start_unix_ms: now_ms(), in_flight, attempts })
    }

    pub fn now(&self) -> u64 {
        self.start.elapsed().as_nanos().try_into().unwrap()
    }

    /// Sends until the message is acknowledged, and returns its ID.
    pub fn send(&self, api: &Api, from: &str, to: &Channel, name: &str, payload: &[u8]) -> i64 {
        let sent = {
            let mut in_flight = self.in_flight.lock().unwrap();
            let sent = self.now();
            in_flight.insert(sent);
            sent
        };
        let reply = post(api, "/message/send", &Api::message(from, to, name, payload));
        let id = reply["data"]["message_id"].as_i64().unwrap();
        self.attempts.lock().unwrap().push(Attempt {
            channel: if to.id == READER { from.to_owned() } else { to.id.clone() },
            sender: from.to_owned(),
            client_msg_no: name.to_owned(),
            payload: payload.to_vec(),
            node: 0,
            connection: id.cast_unsigned(),
            place: 0,
            wanted: sent,
            sent,
            outcome: Outcome::Acked { at: self.now(), id, seq: None },
        });
        self.in_flight.lock().unwrap().remove(&sent);
        id
    }

    /// Starts a sender that opens a direct chat every `chat_length` messages, and returns the
    /// function that stops it.
    pub fn spawn(
        self: &Arc<Self>,
        api: Api,
        sender: usize,
        chat_length: usize,
    ) -> impl FnOnce() + use<> {
        let (load, (running, stop)) = (self.clone(), mpsc::channel::<()>());
        let thread = thread::spawn(move || {
            let is_running =
                |_: &usize| stop.recv_timeout(PACE) == Err(mpsc::RecvTimeoutError::Timeout);
            for number in (0..).take_while(is_running) {
                let name = format!("{sender}-{number}");
                let stranger =
                    format!("stranger{sender}-{}", number / chat_length % CHAT_COUNT_MAX);
                load.send(&api, &stranger, &Channel::person(READER), &name, name.as_bytes());
                load.send(&api, "ann", &group(number), &name, name.as_bytes());
            }
        });
        move || {
            drop(running);
            thread.join().unwrap();
        }
    }

    /// Reads every channel that was sent to.
    pub fn read(&self, api: &Api) -> Histories {
        let mut histories = Histories::new();
        for Attempt { channel: id, sender, .. } in self.attempts.lock().unwrap().iter() {
            let channel = if id == sender { Channel::person(id) } else { Channel::group(id) };
            let read = || eventually(id, || api.try_history(READER, &channel, 1).ok());
            histories.entry(id.clone()).or_insert_with(read);
        }
        histories
    }

    /// Checks a cluster restored to a Unix time: it has every message that was acknowledged
    /// earlier and none that was sent later, give or take `tolerance_ms`.
    pub fn check_at(&self, api: &Api, time_ms: u64, tolerance_ms: u64) {
        let [from, to] = [time_ms - tolerance_ms, time_ms + tolerance_ms]
            .map(|unix_ms| unix_ms.saturating_sub(self.start_unix_ms) * 1_000_000);
        eventually("the sends of that time", || {
            self.in_flight.lock().unwrap().first().is_none_or(|sent| *sent > to).then_some(())
        });
        let histories = self.check(api, from);
        let restored = BTreeSet::from_iter(histories.values().flatten().map(|stored| stored.id));
        let attempts = self.attempts.lock().unwrap().clone();
        let sent = attempts.iter().filter_map(|attempt| match attempt.outcome {
            Outcome::Acked { id, .. } if restored.contains(&id) => Some(attempt.sent),
            _ => None,
        });
        let last = sent.max();
        let late_ms = last.unwrap_or(0).saturating_sub(to).div_ceil(1_000_000);
        assert!(late_ms == 0, "a restored message was sent {} ms later", late_ms + tolerance_ms);
    }

    /// Checks the histories and conversations of a cluster restored from a backup that began at
    /// `began`. Later messages may be missing, like those that were never acknowledged.
    pub fn check(&self, api: &Api, began: u64) -> Histories {
        let attempts = self.attempts.lock().unwrap().clone();
        let mut history = History { attempts, ..History::default() };
        for attempt in &mut history.attempts {
            if matches!(attempt.outcome, Outcome::Acked { at, .. } if at > began) {
                attempt.outcome = Outcome::Unknown;
            }
        }
        let start = self.now();
        let listed = post(api, "/conversation/sync", &json!({"uid": READER, "msg_count": 1}));
        let (histories, end, settled) = (self.read(api), self.now(), true);
        for (id, messages) in histories.clone() {
            let found = listed.as_array().unwrap().iter().find(|one| one["channel_id"] == id);
            let state = found.map(|found| {
                let [last_seq, read_seq, unread] = ["last_msg_seq", "readed_to_msg_seq", "unread"]
                    .map(|field| found[field].as_u64().unwrap().try_into().unwrap());
                Counts { last_seq, read_seq, unread }
            });
            let names = || (id.clone(), READER.to_owned());
            let (channel, uid) = names();
            history.conversations.push(Conversation { channel, uid, start, end, settled, state });
            let ((channel, uid), answered) = (names(), Some(0));
            history.memberships.push(Membership { channel, uid, added: true, sent: 0, answered });
            let (channel, reader) = names();
            history.reads.push(Read { channel, reader, start, end, from: 1, settled, messages });
        }
        assert_holds(&history);
        histories
    }
}
