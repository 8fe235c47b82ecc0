//! Runs client messages through the moderating plugins in order (docs/plugins.md#judging). No
//! thread blocks: each response callback invokes the next plugin.

use std::{
    sync::{Arc, OnceLock, PoisonError, RwLock},
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::{code::Code, effect::Event, hook::Verdict, id::ShardId};
use prost::Message as _;

use super::{Case, Desk};
use crate::plugins::{
    AskError, Plugins,
    messages::{Conn, SendPacket},
};

/// The plugins that moderate messages.
pub(super) struct Chain {
    plugins: OnceLock<Plugins>,
    /// Plugin IDs in priority order.
    judges: RwLock<Arc<[String]>>,
    /// Whether another hook keeps moderation enabled without plugins.
    is_always_on: bool,
    /// Total time for all plugins.
    patience: Duration,
}

/// One message's progress through the chain.
struct Round {
    case: Case,
    judges: Arc<[String]>,
    /// Index of the next plugin.
    place: usize,
    /// The reason code from the previous plugin.
    reason: u32,
    until: Instant,
}

impl Chain {
    pub(super) fn new(is_always_on: bool, patience: Duration) -> Self {
        let (plugins, judges) = (OnceLock::new(), RwLock::default());
        Self { plugins, judges, is_always_on, patience }
    }

    fn judges(&self) -> Arc<[String]> {
        self.judges.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Desk {
    pub(super) fn set_plugins(&self, plugins: &Plugins) {
        // Set only once: a node has one plugin host.
        let _ = self.chain.plugins.set(plugins.clone());
        self.plugins_changed();
    }

    /// Rebuilds the chain and notifies the shards whether moderation is enabled.
    pub(super) fn plugins_changed(&self) {
        let Some(plugins) = self.chain.plugins.get() else {
            return;
        };
        // Hold the lock while notifying, so that shards receive concurrent updates in order.
        let mut judges = self.chain.judges.write().unwrap_or_else(PoisonError::into_inner);
        *judges = plugins.with_method("Send").into();
        let are_on = !judges.is_empty();
        if !self.chain.is_always_on {
            let shards = (0..).map(ShardId).take(self.shards.len());
            self.answer(shards.map(|shard| (shard, Event::Hooks { are_on })));
        }
    }

    /// Passes messages that cleared the other hooks to the plugins.
    pub(super) fn show(self: &Arc<Self>, cases: Vec<Case>) {
        let judges = self.chain.judges();
        if judges.is_empty() {
            return self.answer(cases.iter().map(|case| case.end(Verdict::Pass)));
        }
        let until = Instant::now() + self.chain.patience;
        for case in cases {
            let judges = judges.clone();
            self.go_on(Round { case, judges, place: 0, reason: Code::Success as u32, until });
        }
    }

    /// Invokes the next plugin, or reports the final verdict.
    fn go_on(self: &Arc<Self>, mut round: Round) {
        let Some(plugins) = self.chain.plugins.get() else {
            return self.answer([round.end()]);
        };
        // A plugin may have disconnected since the list was built.
        let is_there = |no: &String| plugins.is_there(no) == Some(true);
        let mut left = round.judges.iter().enumerate().skip(round.place);
        let Some((place, no)) = left.find(|(_, no)| is_there(no)) else {
            return self.answer([round.end()]);
        };
        let no = no.clone();
        round.place = place;
        let left = round.until.saturating_duration_since(Instant::now());
        let (packet, desk) = (round.packet(), self.clone());
        let asked = no.clone();
        let answer = move |said| desk.on_said(round, &asked, said);
        plugins.ask(&no, "/plugin/send", packet, left, Box::new(answer));
    }

    fn on_said(self: &Arc<Self>, mut round: Round, no: &str, said: Result<Bytes, AskError>) {
        let said = said.map(SendPacket::decode);
        match said {
            Ok(Ok(SendPacket { payload, reason, .. })) => {
                if !payload.is_empty() && payload != round.case.message.payload {
                    round.case.change(payload);
                }
                round.reason = reason;
                round.place += 1;
                self.go_on(round);
            }
            Ok(Err(error)) => {
                self.fail(round, &format!("plugin {no} returned an invalid response: {error}"))
            }
            Err(error) => self.fail(round, &format!("plugin {no} returned no verdict: {error}")),
        }
    }

    /// Handles a missing verdict: continues with the next plugin if the channel type fails open and
    /// time remains.
    fn fail(self: &Arc<Self>, mut round: Round, why: &str) {
        self.remind(why);
        if !self.open.contains(round.case.message.channel.kind) {
            return self.answer([round.case.end(Verdict::Unknown)]);
        }
        round.case.is_unjudged = true;
        if Instant::now() >= round.until {
            return self.answer([round.end()]);
        }
        round.place += 1;
        self.go_on(round);
    }
}

impl Round {
    /// Derives the verdict from the last reason code. v2 plugins pass a message by leaving it
    /// unchanged or 0.
    fn end(&self) -> (ShardId, Event) {
        self.case.end(if self.reason <= Code::Success as u32 {
            Verdict::Pass
        } else {
            Verdict::Refuse(u8::try_from(self.reason).unwrap_or(Code::SystemError.into()))
        })
    }

    fn packet(&self) -> Bytes {
        let (message, session) = (&self.case.message, &self.case.session);
        let packet = SendPacket {
            from_uid: message.from.to_string(),
            channel_id: message.addressed().to_owned(),
            channel_type: message.channel.kind.into(),
            payload: message.payload.clone(),
            reason: self.reason,
            conn: Some(Conn {
                uid: message.from.to_string(),
                conn_id: session.conn.0.cast_signed(),
                device_id: session.device_id.to_string(),
                device_flag: session.device_flag.into(),
                device_level: session.device_level.into(),
            }),
        };
        packet.encode_to_vec().into()
    }
}
