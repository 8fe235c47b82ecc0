//! A client that syncs from its cached positions and ignores the content epoch, like the v2 SDKs.

use serde_json::{Value, json};

use crate::{api::Api, client::Channel, eventually};

/// Enough to cover several Raft groups.
const CHANNEL_COUNT: usize = 8;

/// The highest positions that the client has seen in a channel.
#[derive(Clone, Copy, Debug, Default)]
struct Positions {
    seq: u64,
    extra_version: u64,
    reaction_seq: u64,
}

#[derive(Default)]
pub struct CachedClient {
    channels: [Positions; CHANNEL_COUNT],
    round: u32,
}

impl CachedClient {
    /// Sends, reacts and recalls in every channel, and checks that a sync from the cached positions
    /// returns all of it. That fails if a seq or a feed position is issued again.
    pub fn write_and_sync(&mut self, api: &Api) {
        self.round += 1;
        for (number, cached) in self.channels.iter_mut().enumerate() {
            let channel = Channel::group(&format!("cached{number}"));
            let post = |path: &str, mut body: Value| {
                body["channel_id"] = channel.id.as_str().into();
                body["channel_type"] = channel.kind.into();
                body["login_uid"] = "ann".into();
                eventually(path, || api.try_post_json(path, &body).ok())
            };
            post("/channel", json!({"subscribers": ["ann", "bob"]}));
            let [liked, recalled] = ["liked", "recalled"].map(|text| {
                let name = format!("{text}{}", self.round);
                let reply = post("/message/send", Api::message("ann", &channel, &name, b"text"));
                reply["data"]["message_id"].to_string()
            });
            let start = json!({"start_message_seq": cached.seq + 1, "pull_mode": 1, "limit": 100});
            let page = post("/channel/messagesync", start);
            post("/reactions", json!({"message_id": liked, "emoji": "+"}));
            post("/message/revoke", json!({"message_ids": [recalled]}));
            let extras =
                post("/message/extra/sync", json!({"extra_version": cached.extra_version}));
            let reactions = post("/reaction/sync", json!({"seq": cached.reaction_seq}));

            let position = |rows: &Value, id: &str, field: &str| {
                let is_wanted =
                    |row: &&Value| row["message_id"].to_string().trim_matches('"') == id;
                let row = rows.as_array().unwrap().iter().find(is_wanted);
                let row =
                    row.unwrap_or_else(|| panic!("{channel:?}: {cached:?} hides {id}: {rows}"));
                row[field].as_u64().unwrap()
            };
            let seq = position(&page["messages"], &liked, "message_seq") + 1;
            let extra_version = position(&extras, &recalled, "extra_version");
            let reaction_seq = position(&reactions, &liked, "seq");
            *cached = Positions { seq, extra_version, reaction_seq };
        }
    }
}
