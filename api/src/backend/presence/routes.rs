//! Routes for members, presence and typing.

use super::{
    last_seen::{self, PresenceBody, PresenceJson},
    members::{self, MembersBody, MembersJson},
    typing::{self, TypingBody},
};
use crate::{
    protocol::response::Status,
    route_spec::{post, routes},
};

const CHAT: &str = r#"{"uid":"u1","channel_id":"g1","channel_type":2}"#;

routes! { messaging |api, req|
    post("/channel/members", "A page of a group's members, and who is online")
        .with_error_codes()
        .with_body::<MembersBody>(CHAT)
        .requires(&["uid", "channel_id", "channel_type"])
        .returns::<MembersJson<'_>>("listMembers")
        => members::list(api, req).await,
    post("/channel/typing", "Tell a chat that a user is typing")
        .with_error_codes()
        .with_body::<TypingBody>(CHAT)
        .requires(&["uid", "channel_id", "channel_type"])
        .returns::<Status>("reportTyping")
        => typing::report(api, req).await,
    post("/user/presence", "Whether a user's partners are online, or when they were last seen")
        .with_error_codes()
        .with_body::<PresenceBody>(r#"{"uid":"u1","uids":["u2"]}"#)
        .requires(&["uid", "uids"])
        .returns::<PresenceJson<'_>>("getPresence")
        => last_seen::list(api, req).await,
}
