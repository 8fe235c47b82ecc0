#![expect(clippy::unwrap_used, reason = "tests")]

use jindou_core::model::{
    hook::ModerationRequest,
    id::{ChannelId, ConnId},
    message::Message,
};

use super::{hold::RELEASED_MAX, *};
use crate::{
    hooks::{HookSettings, Hooks},
    shards::Shards,
    trust_roots,
};

/// A channel type that fails open, and one that fails closed.
const OPEN: u8 = 1;
const CLOSED: u8 = 2;
const LONG: Duration = Duration::from_secs(60);

type Call = (String, ModerationCallback);

#[derive(Clone)]
struct MockPlugins {
    moderators: Arc<Mutex<Vec<Moderator>>>,
    calls: flume::Sender<Call>,
}

impl ModeratingPlugins for MockPlugins {
    fn moderators(&self) -> Vec<Moderator> {
        self.moderators.lock().unwrap().clone()
    }

    fn moderate(
        &self,
        id: &str,
        _: &SharedMessage,
        _: &SenderSession,
        _: u32,
        _: Duration,
        callback: ModerationCallback,
    ) {
        self.calls.send((id.to_owned(), callback)).unwrap();
    }
}

struct Fixture {
    hooks: Hooks,
    plugins: MockPlugins,
    calls: flume::Receiver<Call>,
}

impl Fixture {
    fn new(plugin_start_timeout: Duration, moderators: &[(&str, bool)]) -> Self {
        let settings = HookSettings {
            before_send: None,
            secret: None,
            timeout: LONG,
            fail_open: [OPEN].into_iter().collect(),
            words: None,
            rejects_words: false,
            plugin_timeout: LONG,
            plugin_start_timeout,
        };
        let (tls, shards) = (trust_roots::system(), Shards::new(1));
        let hooks = Hooks::start(&settings, &tls, &shards, &Arc::default()).unwrap();
        let (sender, calls) = flume::unbounded();
        let plugins = MockPlugins { moderators: Arc::default(), calls: sender };
        hooks.set_plugins(Box::new(plugins.clone()));
        let fixture = Self { hooks, plugins, calls };
        fixture.set(moderators);
        fixture
    }

    fn set(&self, moderators: &[(&str, bool)]) {
        let all = moderators.iter().map(|&(id, is_ready)| Moderator { id: id.into(), is_ready });
        *self.plugins.moderators.lock().unwrap() = all.collect();
        self.hooks.plugins_changed();
    }

    /// Enters a message into the chain on this thread.
    fn send(&self, channel_type: u8) {
        let message = Arc::new(Message {
            id: 1,
            payload: "text".into(),
            ..Message::new(ChannelId::new("c", channel_type), "a", "")
        });
        let conn = ConnId::new(ShardId(0), 1, 1);
        let session =
            SenderSession { conn, device_id: "d".into(), device_flag: 0, device_level: 0 };
        let request = ModerationRequest { number: 0, message, session };
        self.hooks.pipeline.run_plugins(vec![Job::new(ShardId(0), request)]);
    }

    fn call_to(&self, expected: &str) -> ModerationCallback {
        let (id, callback) = self.calls.recv_timeout(LONG).unwrap();
        assert_eq!(id, expected);
        callback
    }

    fn respond(&self, id: &str, payload: &'static str, reason: u32) {
        self.call_to(id)(Ok(PluginVerdict { payload: payload.into(), reason }));
    }

    fn verdict(&self) -> Verdict {
        let events = self.hooks.pipeline.shards.receiver(ShardId(0)).unwrap();
        loop {
            if let Event::Moderated { verdict, .. } = events.recv_timeout(LONG).unwrap() {
                return verdict;
            }
        }
    }
}

#[test]
fn held_message_follows_changes_to_the_chain() {
    let chain = Fixture::new(LONG, &[("a", true), ("b.wkp", false)]);
    chain.send(OPEN);
    chain.respond("a", "", 1);
    chain.set(&[("a", true), ("b", true)]);
    chain.call_to("b")(Err(ModerationError::NotRunning));
    chain.respond("b", "", 77);
    assert_eq!(chain.verdict(), Verdict::Reject(77));

    chain.set(&[("search.wkp", false)]);
    chain.send(CLOSED);
    chain.set(&[]);
    assert_eq!(chain.verdict(), Verdict::Pass);
}

#[test]
fn missing_plugin_follows_policy() {
    let chain = Fixture::new(Duration::from_millis(10), &[("a", false), ("b", true)]);
    chain.send(CLOSED);
    assert_eq!((chain.verdict(), chain.calls.len()), (Verdict::Unknown, 0));
    for (payload, reason, expected) in [
        ("", 1, Verdict::Unknown),
        ("****", 1, Verdict::Partial("****".into())),
        ("", 77, Verdict::Reject(77)),
    ] {
        chain.send(OPEN);
        assert_eq!(chain.calls.len(), 1, "a long outage delays no message");
        chain.respond("b", payload, reason);
        assert_eq!(chain.verdict(), expected);
    }
}

#[test]
fn backlog_is_released_gradually() {
    let chain = Fixture::new(LONG, &[("a", false)]);
    let count = 10 * RELEASED_MAX;
    (0..count).for_each(|_| chain.send(CLOSED));
    chain.set(&[("a", true)]);
    for _ in 0..count {
        assert!(chain.calls.len() <= RELEASED_MAX);
        chain.respond("a", "", 1);
        assert_eq!(chain.verdict(), Verdict::Pass);
    }
}
