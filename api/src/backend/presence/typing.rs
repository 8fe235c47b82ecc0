//! POST /channel/typing.

use jindou_core::{
    model::channel_info::kind,
    request::{Reply, Request, Target},
};

use crate::{
    backend::{
        change::{
            error::{from_reply, invalid},
            input::parse,
        },
        conversation::reader_chats::user_and_channel,
    },
    client::routes::Rule,
    json::body,
    protocol::response::{ApiResult, ok},
    request::ApiRequest,
    state::Messaging,
};

body! {
    /// POST /channel/typing.
    TypingBody { uid: String, channel_id: String, channel_type: u8, }
}

pub(super) async fn report(api: &Messaging, req: &ApiRequest) -> ApiResult {
    let TypingBody { uid, channel_id, channel_type } = parse(req)?;
    let (uid, channel) = user_and_channel(api, uid, &channel_id, channel_type)?;
    if !matches!(channel.kind, kind::PERSON | kind::GROUP) {
        return Err(invalid("channel_type must be 1 or 2"));
    }
    let (api, target) = (api.as_user(&uid, Rule::Typing), Target::Id(channel.id.clone()));
    let reply = api.node.request(target, Request::Typing { channel, uid }).await;
    if reply == Reply::Done { Ok(ok()) } else { Err(from_reply(&reply)) }
}
