//! The JSON that viewers and nodes exchange (docs/reference/client-protocol.md#rooms).

use std::borrow::Cow;

use serde::Deserialize;

pub use super::command::is_command;
use super::{
    command::has_command_type,
    jsonrpc::{
        encode::{number, put, string},
        value::{Members, text},
    },
    reason_code::Code,
};
use crate::model::{channel_info::kind, room::Credential};

const PARAM_SIZE_MAX: usize = 1 << 10;

/// What a connection requests of a room.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Intent {
    Join {
        ticket: Credential,
        wants_count: bool,
    },
    Leave,
    /// The action or `param` is invalid.
    Malformed,
}

impl Intent {
    /// The intent of a SUB or a JSON-RPC subscription. `param` is empty or JSON text.
    pub fn decode(action: u8, param: &str) -> Self {
        #[derive(Default, Deserialize)]
        struct Param {
            ticket: Option<String>,
            count: Option<String>,
        }

        let parsed = match param.trim() {
            _ if param.len() > PARAM_SIZE_MAX => None,
            "" | "null" => Some(Param::default()),
            // serde would also accept an array.
            object if object.starts_with('{') => serde_json::from_str(object).ok(),
            _ => None,
        };
        match (action, parsed) {
            (0, Some(Param { ticket, count })) => Self::Join {
                ticket: Credential(ticket.unwrap_or_default()),
                wants_count: count.as_deref() == Some("1"),
            },
            (1, Some(_)) => Self::Leave,
            _ => Self::Malformed,
        }
    }

    /// The intent of a `roomJoin` or `roomLeave` payload; `None` for any other.
    pub fn from_payload(payload: &[u8]) -> Option<Self> {
        memchr::memmem::find(payload, b"\"room")?;
        let Members(members) = serde_json::from_slice(payload).ok()?;
        let member = |name: &str| {
            members.iter().rev().find(|(key, _)| key == name).map(|(_, value)| value.get())
        };
        let action = match text(member("cmd")?)?.as_ref() {
            "roomJoin" => 0,
            "roomLeave" => 1,
            _ => return None,
        };
        let param = param_text(member("param").unwrap_or_default());
        has_command_type(&members).then(|| Self::decode(action, &param))
    }
}

/// A `param` member is an object, or a string that contains one.
pub(super) fn param_text(value: &str) -> Cow<'_, str> {
    text(value).unwrap_or(Cow::Borrowed(value))
}

/// A command from the node to a viewer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RoomNotification {
    Count(u32),
    Left(Code),
}

impl RoomNotification {
    pub(crate) fn encode(self, room: &str) -> Vec<u8> {
        let (command, field, value) = match self {
            Self::Count(viewers) => ("roomCount", "viewers", viewers),
            Self::Left(reason) => ("roomLeft", "reason", u8::from(reason).into()),
        };
        let mut out = Vec::with_capacity(96 + room.len());
        put(&mut out, &format!(r#"{{"type":99,"cmd":"{command}","param":{{"channel_id":"#));
        string(&mut out, room);
        put(&mut out, &format!(r#","channel_type":{},"{field}":"#, kind::LIVE));
        number(&mut out, value);
        put(&mut out, "}}");
        out
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn join(ticket: &str, wants_count: bool) -> Intent {
        Intent::Join { ticket: Credential(ticket.to_owned()), wants_count }
    }

    #[test]
    fn param_holds_optional_strings() {
        for param in ["", "null", "{}", r#"{"count":"0","other":[1]}"#] {
            assert_eq!(Intent::decode(0, param), join("", false), "{param}");
        }
        assert_eq!(Intent::decode(0, r#" {"ticket":"1.a","count":"1"}"#), join("1.a", true));
        let sized = |size: usize| format!(r#"{{"ticket":"{}"}}"#, "x".repeat(size - 13));
        assert_ne!(Intent::decode(0, &sized(PARAM_SIZE_MAX)), Intent::Malformed);
        for param in ["{", r#"["a","1"]"#, "7", r#"{"count":1}"#, &sized(PARAM_SIZE_MAX + 1)] {
            assert_eq!(Intent::decode(0, param), Intent::Malformed, "{param}");
        }
        assert_eq!(
            [1, 2].map(|action| Intent::decode(action, "")),
            [Intent::Leave, Intent::Malformed]
        );
    }

    #[test]
    fn only_room_commands_are_intents() {
        let decode = |payload: Value| Intent::from_payload(payload.to_string().as_bytes());
        assert_eq!(decode(json!({"type": 99, "cmd": "roomLeave"})), Some(Intent::Leave));
        for param in [json!({"count": "1"}), json!(r#"{"count":"1"}"#)] {
            let intent = decode(json!({"type": 99, "cmd": "roomJoin", "param": param}));
            assert_eq!(intent, Some(join("", true)));
        }
        let malformed = decode(json!({"type": 99, "cmd": "roomJoin", "param": 5}));
        assert_eq!(malformed, Some(Intent::Malformed));
        assert_eq!(decode(json!({"type": 1, "cmd": "roomJoin"})), None);
        assert_eq!(decode(json!({"type": 99, "cmd": "roomCount"})), None);
    }

    proptest! {
        #[test]
        fn notifications_are_commands_for_any_room(room in ".*", viewers: u32) {
            let payload = RoomNotification::Count(viewers).encode(&room);
            let param = json!({"channel_id": room, "channel_type": 9, "viewers": viewers});
            let expected = json!({"type": 99, "cmd": "roomCount", "param": param});
            prop_assert_eq!(serde_json::from_slice::<Value>(&payload).unwrap(), expected);
            prop_assert!(is_command(&payload) && Intent::from_payload(&payload).is_none());
        }

        #[test]
        fn text_messages_are_never_commands(content in r#"(type|99|"room|[{}":\\u]|.){0,20}"#) {
            let payload = json!({"type": 1, "content": content}).to_string();
            prop_assert!(!is_command(payload.as_bytes()));
            prop_assert!(Intent::from_payload(payload.as_bytes()).is_none());
        }
    }
}
