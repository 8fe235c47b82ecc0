//! Conversation routes.

use crate::{
    backend::{
        conversation::{
            self, ByChannelsBody, ChannelJson, ItemJson, SyncBody, UidBody,
            read_position::{self, ReadBody},
            settings::{self, SettingsBody},
        },
        message::sync_messages::{self, SyncMessagesBody},
        sync::{self, SyncChatsBody},
    },
    protocol::response::{ApiError, Status},
    route_spec::{post, routes},
};

const SEEN: &str = r#"{"uid":"u1","channel_id":"g1","channel_type":2,"message_seq":12}"#;

routes! { messaging |api, req|
    post(sync::PATH, "Everything that a device lacks of a user's chats")
        .with_error_codes()
        .with_content_epoch()
        .with_body::<SyncChatsBody>(r#"{"uid":"u1","chats":[{"channel_id":"g1","channel_type":2}]}"#)
        .requires(&["uid"])
        .returns::<sync::ResponseJson>("syncChats")
        => api.run_sync(req, sync::sync).await,
    post("/conversation/sync", "A user's conversations with their newest messages")
        .with_content_epoch()
        .with_body::<SyncBody>(r#"{"uid":"u1","msg_count":3,"page":1,"page_size":100}"#)
        .requires(&["uid"])
        .returns::<Vec<ItemJson<'_>>>("syncConversations")
        => api.run_sync(req, conversation::sync).await,
    post("/conversation/syncByChannels", "The conversations of these channels")
        .with_body::<ByChannelsBody>(
            r#"{"uid":"u1","channels":[{"channel_id":"g1","channel_type":2}],"msg_count":15}"#,
        )
        .requires(&["uid", "channels"])
        .returns::<Vec<ItemJson<'_>>>("syncConversationsByChannels")
        => api.run_sync(req, conversation::sync_by_channels).await,
    post("/conversation/channels", "The channels of a user's conversations")
        .with_body::<UidBody>(r#"{"uid":"u1"}"#)
        .requires(&["uid"])
        .returns::<Vec<ChannelJson<'_>>>("listConversationChannels")
        => conversation::channels(api, req).await.map_err(ApiError::for_read),
    post("/conversation/syncMessages", "Messages of many channels")
        .with_body::<SyncMessagesBody>(
            r#"{"uid":"u1","channels":[{"channel_id":"g1","channel_type":2,"last_msg_seq":1}]}"#,
        )
        .requires(&["channels"])
        .returns::<Vec<sync_messages::ChannelJson<'_>>>("syncChannelsMessages")
        => api.run_sync(req, sync_messages::sync_messages).await,
    post("/conversations/clearUnread", "Mark a conversation as read")
        .with_body::<ReadBody>(SEEN)
        .requires(&["uid", "channel_id", "channel_type"])
        .returns::<Status>("clearUnread")
        => read_position::clear_unread(api, req).await.map_err(ApiError::for_read),
    post("/conversations/setUnread", "Set the unread count")
        .with_body::<ReadBody>(r#"{"uid":"u1","channel_id":"g1","channel_type":2,"unread":2}"#)
        .requires(&["uid", "channel_id", "channel_type"])
        .returns::<Status>("setUnread")
        => read_position::set_unread(api, req).await.map_err(ApiError::for_read),
    post("/conversations/delete", "Hide a conversation until a new message arrives")
        .with_body::<ReadBody>(SEEN)
        .requires(&["uid", "channel_id", "channel_type"])
        .returns::<Status>("deleteConversation")
        => read_position::delete(api, req).await.map_err(ApiError::for_read),
    post(settings::PATH, "Mute or pin a user's chat, or store the app's data for it")
        .with_error_codes()
        .with_body::<SettingsBody>(r#"{"uid":"u1","channel_id":"g1","channel_type":2,"muted":true}"#)
        .requires(&["uid", "channel_id", "channel_type"])
        .returns::<Status>("setConversationSettings")
        => settings::set(api, req).await,
}
