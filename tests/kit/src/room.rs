//! Creating, joining and leaving rooms.

use std::io;

use jindou_core::protocol::frame::{self, Frame, Sub};
use serde_json::{Value, json};

use super::{
    api::Api,
    client::{Channel, Client, Event, request},
    eventually,
};

/// The channel type of a live channel.
pub const LIVE: u8 = 9;
/// Reason code for a kicked or barred viewer.
pub const BARRED: u8 = 4;
/// Reason code for a closed room.
pub const CLOSED: u8 = 24;
/// Distinguishes the JSON-RPC request IDs of subscriptions from those of sends.
pub(crate) const SUB_NO_PREFIX: &str = "sub-";

const JOIN: u8 = 0;
const LEAVE: u8 = 1;

impl Channel {
    pub fn live(id: &str) -> Self {
        Self { id: id.to_owned(), kind: LIVE }
    }
}

impl Api {
    /// Creates or updates a room.
    pub fn room(&self, id: &str, mut settings: Value) -> Channel {
        settings["channel_id"] = id.into();
        self.post_with_retries("/room", &settings);
        Channel::live(id)
    }

    /// Removes a user's viewers, and bars the user for an hour.
    pub fn kick(&self, room: &Channel, uid: &str) {
        let body = json!({"channel_id": room.id, "uids": [uid], "seconds": 3600});
        self.post_with_retries("/room/kick", &body);
    }

    /// Waits until `GET /room` reports this many viewers.
    pub fn await_viewers(&self, room: &Channel, count: usize) {
        eventually(&format!("{count} viewers of {}", room.id), || {
            let status = self.try_get_json(&format!("/room?channel_id={}", room.id)).ok()?;
            (status["viewers"] == count).then_some(())
        });
    }
}

impl Client {
    /// Joins a room and returns the reason code.
    pub fn join(&mut self, room: &Channel, param: &Value) -> u8 {
        self.subscribe(room, JOIN, &param.to_string())
    }

    /// Leaves a room and returns the reason code.
    pub fn leave(&mut self, room: &Channel) -> u8 {
        self.subscribe(room, LEAVE, "")
    }

    /// Requests to join a room without a ticket, and does not wait for the response.
    pub fn send_join(&self, room: &Channel) -> io::Result<()> {
        self.send_subscription(room, JOIN, "")
    }

    fn send_subscription(&self, room: &Channel, action: u8, param: &str) -> io::Result<()> {
        let packet = if self.transport().is_json() {
            let id = sub_no(room, action);
            let params = json!({
                "subNo": id, "channelId": room.id, "channelType": room.kind, "param": param,
            });
            request(if action == JOIN { "subscribe" } else { "unsubscribe" }, &id, &params)
        } else {
            sub_frame(room, action, param)
        };
        self.write(&[packet])
    }

    fn subscribe(&mut self, room: &Channel, action: u8, param: &str) -> u8 {
        self.send_subscription(room, action, param).unwrap();
        let expected = sub_no(room, action);
        self.find("SUBACK", |event| match event {
            Event::Suback { sub_no, reason } if *sub_no == expected => Some(*reason),
            _ => None,
        })
    }

    /// Waits for a `roomLeft` command and returns its reason code.
    pub fn removed_from(&mut self, room: &Channel) -> u8 {
        self.find("roomLeft", |event| {
            let Event::Recv(received) = event else { return None };
            let command: Value = serde_json::from_slice(&received.payload).ok()?;
            let is_removal = received.channel == *room && command["cmd"] == "roomLeft";
            is_removal.then(|| command["param"]["reason"].as_u64().unwrap() as u8)
        })
    }
}

/// A binary SUB that joins without a ticket.
pub fn join_frame(room: &Channel) -> Vec<u8> {
    sub_frame(room, JOIN, "")
}

fn sub_frame(room: &Channel, action: u8, param: &str) -> Vec<u8> {
    let sub = Sub {
        setting: 0,
        sub_no: &sub_no(room, action),
        channel_id: &room.id,
        channel_type: room.kind,
        action,
        param,
    };
    let mut out = Vec::new();
    frame::encode(&Frame::Sub(sub), frame::VERSION_LATEST, &mut out).unwrap();
    out
}

fn sub_no(room: &Channel, action: u8) -> String {
    format!("{SUB_NO_PREFIX}{action}-{}", room.id)
}
