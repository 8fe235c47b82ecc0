//! The population of a year-old installation (docs/operate/load-testing.md#a-year-of-data), and the
//! requests that write and read it. Each request is computed from its index, so nothing is stored.

use md5::{Digest, Md5};
use serde_json::{Value, json};

use crate::content::payload;

/// Present in a response once per message.
pub(crate) const MESSAGE: &str = "\"message_seq\":";
const SUCCESS: &str = "\"status\":200";

/// Users form blocks in which each of the first five chats with each of the other five.
const PARTNERS: usize = 5;
const BLOCK_SIZE: usize = 2 * PARTNERS;
/// Recipients per batch in the chats of busy, heavy and long users.
const BATCH_SIZE: usize = 10;
/// Busy and heavy users share this many contacts, which have user numbers from `CONTACT_FIRST`.
const CONTACTS: usize = 20_000;
const CONTACT_FIRST: usize = 10_000_000;
/// Groups that are written at a time, so that they stay in the server's cache.
const GROUP_CHUNK: usize = 500;
/// Later passes write to a tenth of the users again, which spreads their rows over several tables.
const PASSES: usize = 3;
const PAYLOAD_SIZE: usize = 128;
const LARGE_PAYLOAD_SIZE: usize = 1_000;
const PAGE_COUNT: usize = 20;
/// Members per request when a group is extended.
const JOIN_BATCH_SIZE: usize = 5_000;
/// No word of a payload contains this.
const ABSENT_TEXT: &str = "404";

/// A kind of user or group, named `NAME-0`, `NAME-1` and so on.
#[derive(Clone, Copy)]
struct Kind {
    name: &'static str,
    /// There is one per this many users, rounded up.
    per_users: usize,
    /// Chats of a user, or members of a group.
    size: usize,
}

const BUSY: Kind = Kind { name: "busy", per_users: 300, size: 200 };
const HEAVY: Kind = Kind { name: "heavy", per_users: 3_000, size: 1_000 };
const LONG: Kind = Kind { name: "long", per_users: 1_200, size: BATCH_SIZE };
const TEAM: Kind = Kind { name: "team", per_users: 60, size: 20 };
const HALL: Kind = Kind { name: "hall", per_users: 3_000, size: 2_000 };
/// Messages in a complete sync of a busy user.
pub(crate) const SYNC_MESSAGES: u64 = BUSY.size as u64;
/// Messages per group and pass.
const TEAM_MESSAGES: usize = 67;
const HALL_MESSAGES: usize = 10;
/// Messages in long chats, per user of the population and pass.
const LONG_MESSAGES: usize = 4;

#[derive(Clone, Copy)]
pub(crate) struct Population<'a> {
    /// May be empty.
    pub(crate) prefix: &'a str,
    /// A multiple of `BLOCK_SIZE`, and at least the size of a team.
    pub(crate) users: usize,
}

pub(crate) struct Request {
    pub(crate) path: &'static str,
    pub(crate) body: Value,
    /// A substring of every successful response.
    pub(crate) expected: &'static str,
}

impl Request {
    /// The user whose data it reads.
    pub(crate) fn reader(&self) -> &str {
        let uid = self.body.get("login_uid").or_else(|| self.body.get("uid"));
        uid.and_then(Value::as_str).unwrap_or_default()
    }
}

/// Requests that may run concurrently, once the previous step has finished.
pub(crate) struct Step<'a> {
    pub(crate) name: &'static str,
    pub(crate) requests: usize,
    /// Messages that each request stores.
    pub(crate) messages: usize,
    pub(crate) build: Box<dyn Fn(usize) -> Request + Sync + 'a>,
}

impl<'a> Step<'a> {
    fn new(
        name: &'static str,
        requests: usize,
        messages: usize,
        build: impl Fn(usize) -> Request + Sync + 'a,
    ) -> Self {
        Step { name, requests, messages, build: Box::new(build) }
    }
}

impl<'a> Population<'a> {
    /// Users with a token. Contacts and the recipients of long chats have none.
    pub(crate) fn registered_count(self) -> usize {
        self.users + self.count(BUSY) + self.count(HEAVY)
    }

    pub(crate) fn chat_count(self) -> usize {
        let others: usize =
            [BUSY, HEAVY, LONG].map(|kind| self.count(kind) * kind.size).iter().sum();
        self.pair_count() * PARTNERS + others
    }

    pub(crate) fn group_count(self) -> usize {
        self.count(TEAM) + self.count(HALL)
    }

    pub(crate) fn busy_count(self) -> usize {
        self.count(BUSY)
    }

    /// The number of chats that have no user in common. They are numbered first.
    pub(crate) fn pair_count(self) -> usize {
        self.users / 2
    }

    /// The number of the other chats between ordinary users.
    pub(crate) fn history_count(self) -> usize {
        self.pair_count() * (PARTNERS - 1)
    }

    /// The uids of a chat between ordinary users.
    pub(crate) fn chat(self, number: usize) -> (String, String) {
        let (pair, shift) = (number % self.pair_count(), number / self.pair_count());
        let block = pair / PARTNERS * BLOCK_SIZE;
        (self.uid(block + pair % PARTNERS), self.uid(block + PARTNERS + (pair + shift) % PARTNERS))
    }

    /// Reads a chat below [`Self::history_count`].
    pub(crate) fn history(self, number: usize) -> Request {
        let (reader, partner) = self.chat(self.pair_count() + number);
        page(&reader, (&partner, 1), 0)
    }

    pub(crate) fn hall_member_count(self) -> usize {
        self.member_count(HALL)
    }

    /// Reads the first hall as one of its original members.
    pub(crate) fn hall_history(self, member: usize) -> Request {
        page(&self.member(HALL, 0, member), (&self.name(HALL, 0), 2), 0)
    }

    /// Adds members without a token to the first hall.
    pub(crate) fn extend_hall(self, count: usize) -> Vec<Request> {
        let uids: Vec<_> = (0..count).map(|at| self.prefixed(format!("guest-{at}"))).collect();
        uids.chunks(JOIN_BATCH_SIZE).map(|uids| join(&self.name(HALL, 0), uids)).collect()
    }

    /// Adds users to the teams with the most messages, and checks that a search finds those.
    pub(crate) fn add_searchers(self, count: usize, token: &str) -> Vec<Request> {
        let uids: Vec<_> = (0..count).map(|at| self.searcher(at)).collect();
        let teams = 0..self.count(TEAM).div_ceil(10);
        let mut requests: Vec<_> = uids.iter().map(|uid| register(uid, token)).collect();
        requests.extend(teams.map(|team| join(&self.name(TEAM, team), &uids)));
        requests.push(search(&self.searcher(0), "e", MESSAGE));
        requests
    }

    /// Scans all of a searcher's messages.
    pub(crate) fn search(self, searcher: usize) -> Request {
        search(&self.searcher(searcher), ABSENT_TEXT, "\"messages\":[]")
    }

    fn searcher(self, number: usize) -> String {
        self.prefixed(format!("searcher-{number}"))
    }

    /// Reads the conversations of a busy user.
    pub(crate) fn sync(self, number: usize) -> Request {
        let body = json!({ "uid": self.name(BUSY, number), "msg_count": 1 });
        Request { path: "/conversation/sync", body, expected: MESSAGE }
    }

    /// The same for a client that has the only message of each chat.
    pub(crate) fn unchanged_sync(self, number: usize) -> Request {
        let seqs: Vec<_> =
            (0..BUSY.size).map(|at| self.contact(BUSY, number, at) + ":1:1").collect();
        let body = json!({
            "uid": self.name(BUSY, number),
            "msg_count": 1,
            "version": crate::unix_ms().saturating_mul(1_000_000),
            "last_msg_seqs": seqs.join("|"),
        });
        Request { path: "/conversation/sync", body, expected: "[" }
    }

    /// Succeeds if the last busy user has a conversation.
    pub(crate) fn probe(self) -> Request {
        self.sync(self.count(BUSY) - 1)
    }

    /// The steps that write the population. The last one reads samples back, because a send returns 200
    /// even if it is rejected by a channel rule, or creates no conversation.
    pub(crate) fn steps(self, token: &'a str) -> Vec<Step<'a>> {
        let register = move |uid: String| register(&uid, token);
        let mut steps = vec![Step::new("users", self.users, 0, move |at| register(self.uid(at)))];
        steps.extend([BUSY, HEAVY].map(|kind| {
            Step::new("users", self.count(kind), 0, move |at| register(self.name(kind, at)))
        }));
        steps.extend([TEAM, HALL].map(|kind| self.create_groups(kind)));
        steps.push(self.direct_messages(self.users));
        steps.extend([BUSY, HEAVY].map(|kind| self.contact_messages(kind)));
        steps.push(self.group_messages(TEAM, self.count(TEAM), TEAM_MESSAGES));
        steps.push(self.group_messages(HALL, self.count(HALL), HALL_MESSAGES));
        steps.push(self.long_chats());
        for _ in 1..PASSES {
            steps.push(self.direct_messages((self.users / 10).next_multiple_of(BLOCK_SIZE)));
            steps.push(self.group_messages(TEAM, self.count(TEAM).div_ceil(10), TEAM_MESSAGES));
            steps.push(self.long_chats());
        }
        steps.push(Step::new("reading samples back", 3, 0, move |at| match at {
            0 => self.probe(),
            1 => page(&self.uid(0), (&self.uid(PARTNERS), 1), 2 * PASSES),
            _ => page(&self.member(TEAM, 0, 0), (&self.name(TEAM, 0), 2), TEAM_MESSAGES * PASSES),
        }));
        steps
    }

    fn create_groups(self, kind: Kind) -> Step<'a> {
        Step::new("groups", self.count(kind), 0, move |group| {
            let members: Vec<_> =
                (0..self.member_count(kind)).map(|at| self.member(kind, group, at)).collect();
            let id = self.name(kind, group);
            let body = json!({ "channel_id": id, "channel_type": 2, "subscribers": members });
            Request { path: "/channel", body, expected: SUCCESS }
        })
    }

    /// Each of the first `users` sends to its partners.
    fn direct_messages(self, users: usize) -> Step<'a> {
        Step::new("direct chats", users, PARTNERS, move |user| {
            let first = ((user / PARTNERS) ^ 1) * PARTNERS;
            batch(&self.uid(user), (first..first + PARTNERS).map(|partner| self.uid(partner)))
        })
    }

    /// Each user of this kind sends one message to each of its contacts.
    fn contact_messages(self, kind: Kind) -> Step<'a> {
        let count = self.count(kind);
        Step::new("conversation lists", count * kind.size / BATCH_SIZE, BATCH_SIZE, move |at| {
            let (user, first) = (at % count, at / count * BATCH_SIZE);
            let contacts = (first..first + BATCH_SIZE).map(|chat| self.contact(kind, user, chat));
            batch(&self.name(kind, user), contacts)
        })
    }

    /// Members take turns sending `messages` to each of the first `groups`.
    fn group_messages(self, kind: Kind, groups: usize, messages: usize) -> Step<'a> {
        Step::new("group messages", groups * messages, 1, move |at| {
            let first = at / (GROUP_CHUNK * messages) * GROUP_CHUNK;
            let (at, count) = (at - first * messages, GROUP_CHUNK.min(groups - first));
            let (group, turn) = (first + at % count, at / count);
            let is_large = kind.name == TEAM.name && group.is_multiple_of(10);
            let (number, payload) =
                payload::for_http(if is_large { LARGE_PAYLOAD_SIZE } else { PAYLOAD_SIZE });
            let body = json!({
                "header": { "red_dot": 1 },
                "from_uid": self.member(kind, group, turn % TEAM.size),
                "channel_id": self.name(kind, group),
                "channel_type": 2,
                "client_msg_no": number.as_str(),
                "payload": payload,
            });
            Request { path: "/message/send", body, expected: "\"message_id\":" }
        })
    }

    fn long_chats(self) -> Step<'a> {
        Step::new("long chats", self.users * LONG_MESSAGES / LONG.size, LONG.size, move |at| {
            let sender = self.name(LONG, at % self.count(LONG));
            batch(&sender, (0..LONG.size).map(|chat| format!("{sender}-{chat}")))
        })
    }

    fn count(self, kind: Kind) -> usize {
        self.users.div_ceil(kind.per_users)
    }

    fn member_count(self, kind: Kind) -> usize {
        kind.size.min(self.users)
    }

    /// The users are divided into equal ranges, and a group has one member from each.
    fn member(self, kind: Kind, group: usize, at: usize) -> String {
        let range = self.users / self.member_count(kind);
        let hash = (digest(&format!("{}-{group}-{at}", kind.name)) >> 96) as usize;
        self.uid(at * range + hash % range)
    }

    fn contact(self, kind: Kind, user: usize, chat: usize) -> String {
        self.uid(CONTACT_FIRST + (user * kind.size + chat) % CONTACTS)
    }

    /// 32 hexadecimal digits, like a UUID, which a script can compute too.
    fn uid(self, number: usize) -> String {
        self.prefixed(format!("{:032x}", digest(&number.to_string())))
    }

    fn name(self, kind: Kind, number: usize) -> String {
        self.prefixed(format!("{}-{number}", kind.name))
    }

    fn prefixed(self, name: String) -> String {
        if self.prefix.is_empty() { name } else { format!("{}-{name}", self.prefix) }
    }
}

fn digest(text: &str) -> u128 {
    u128::from_be_bytes(Md5::digest(text).into())
}

fn register(uid: &str, token: &str) -> Request {
    let body = json!({ "uid": uid, "token": token, "device_flag": 0, "device_level": 0 });
    Request { path: "/user/token", body, expected: SUCCESS }
}

fn join(group: &str, uids: &[String]) -> Request {
    let body = json!({ "channel_id": group, "channel_type": 2, "subscribers": uids });
    Request { path: "/channel/subscriber_add", body, expected: SUCCESS }
}

fn search(uid: &str, text: &str, expected: &'static str) -> Request {
    let body = json!({ "uid": uid, "payload": { "content": text } });
    Request { path: "/plugins/wk.plugin.search/usersearch", body, expected }
}

fn batch(sender: &str, recipients: impl Iterator<Item = String>) -> Request {
    let body = json!({
        "from_uid": sender,
        "subscribers": recipients.collect::<Vec<_>>(),
        "payload": payload::for_http(PAYLOAD_SIZE).1,
    });
    Request { path: "/message/sendbatch", body, expected: "\"fail_uids\":[]" }
}

/// A page of history that starts at `seq`, or the latest page if it is 0.
fn page(reader: &str, (channel_id, channel_type): (&str, u8), seq: usize) -> Request {
    let body = json!({
        "login_uid": reader,
        "channel_id": channel_id,
        "channel_type": channel_type,
        "start_message_seq": seq,
        "limit": PAGE_COUNT,
        "pull_mode": 1,
    });
    Request { path: "/channel/messagesync", body, expected: MESSAGE }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::indexing_slicing, reason = "tests")]

    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    #[test]
    fn totals_match_the_documented_population() {
        let population = Population { prefix: "", users: 300_000 };
        let steps = population.steps("t");
        let messages: usize = steps.iter().map(|step| step.requests * step.messages).sum();
        assert_eq!(
            [population.chat_count(), population.group_count(), messages],
            [1_052_500, 5_100, 6_103_000]
        );
    }

    #[test]
    fn groups_of_a_partial_chunk_get_all_their_messages() {
        let step =
            Population { prefix: "", users: 60_000 }.group_messages(TEAM, GROUP_CHUNK + 3, 2);
        let mut counts = BTreeMap::new();
        for at in 0..step.requests {
            *counts.entry((step.build)(at).body["channel_id"].to_string()).or_insert(0) += 1;
        }
        assert_eq!(counts.into_values().collect::<Vec<_>>(), [2; GROUP_CHUNK + 3]);
    }

    #[test]
    fn chats_are_distinct_and_pairs_share_no_user() {
        let population = Population { prefix: "p", users: 30 };
        let all = 0..population.pair_count() + population.history_count();
        assert_eq!(all.map(|at| population.chat(at)).collect::<BTreeSet<_>>().len(), 75);
        let pairs = (0..population.pair_count()).map(|at| population.chat(at));
        assert_eq!(pairs.flat_map(<[String; 2]>::from).collect::<BTreeSet<_>>().len(), 30);
    }
}
