//! Message and stream routes.

use crate::{
    auth::{Access::Read, CONTENTS},
    backend::{
        message::{
            command_sync::{self, AckBody, SyncBody as CommandsBody},
            history::{self, PageJson, SeqJson, SyncBody},
            lookup::{self, FoundJson, MessageBody, MessagesBody},
            object::MessageJson,
            send::{self, BatchJson, SendBatchBody, SendBody, SentJson},
        },
        stream::{self, AppendedJson, EventBody, EventSyncBody, SubstreamsJson},
    },
    json::Either,
    protocol::response::{ApiError, Data, Status},
    route_spec::{Ports::Api, get, post, post_both, routes},
};

const EVENT_SYNC: &str = r#"{"channel_id":"g1","channel_type":2,"client_msg_no":"c1","limit":200}"#;

routes! { messaging |api, req|
    post("/message/send", "Send a message")
        .with_body::<SendBody>(
            r#"{"header":{"red_dot":1},"from_uid":"u1","channel_id":"u2","channel_type":1,
              "payload":"aGVsbG8="}"#,
        )
        .requires(&["payload"])
        .returns::<Either<Data<SentJson>, Status>>("sendMessage")
        => send::send(api, req).await,
    post("/message/sendbatch", "Send a payload to many users, one message each")
        .with_body::<SendBatchBody>(
            r#"{"header":{"red_dot":1},"from_uid":"u1","subscribers":["u2"],"payload":"aGVsbG8="}"#,
        )
        .requires(&["from_uid", "subscribers", "payload"])
        .returns::<BatchJson<'_>>("sendMessageBatch")
        => send::send_batch(api, req).await,
    post("/message/sync", "Fetch missed command messages of a user or device")
        .with_body::<CommandsBody>(r#"{"uid":"u1","limit":200,"device_id":"d1"}"#)
        .requires(&["uid"])
        .returns::<Vec<MessageJson<'_>>>("syncCommands")
        => command_sync::sync(api, req).await.map_err(ApiError::for_read),
    post("/message/syncack", "Acknowledge the commands of the last sync")
        .with_body::<AckBody>(r#"{"uid":"u1","last_message_seq":1,"device_id":"d1"}"#)
        .requires(&["uid", "last_message_seq"])
        .returns::<Status>("ackCommands")
        => command_sync::ack(api, req).await,
    post("/messages", "Messages by seq, ID or client message number")
        .with_content_epoch()
        .with_body::<MessagesBody>(
            r#"{"login_uid":"u1","channel_id":"g1","channel_type":2,"message_seqs":[1,2]}"#,
        )
        .requires(&["channel_id", "channel_type"])
        .returns::<FoundJson<'_>>("findMessages")
        => lookup::messages(api, req).await.map_err(ApiError::for_read),
    post("/message", "A message by ID or client message number")
        .with_body::<MessageBody>(
            r#"{"login_uid":"u1","channel_id":"g1","channel_type":2,"client_msg_no":"n1"}"#,
        )
        .requires(&["channel_id", "channel_type"])
        .returns::<Either<MessageJson<'_>, Status>>("findMessage")
        => lookup::message(api, req).await.map_err(ApiError::for_read),
    get(Api, "/message/byclientmsgno", "The oldest message with a client number")
        .with("channel_id=g1&channel_type=2&client_msg_no=n1&login_uid=u1")
        .returns::<Either<MessageJson<'_>, Status>>("findMessageByClientMsgNo")
        => lookup::by_client_msg_no(api, req).await.map_err(ApiError::for_read),
    get(Api, "/channel/last_message", "The newest message of a channel")
        .with("channel_id=g1&channel_type=2&login_uid=u1")
        .returns::<Either<MessageJson<'_>, Status>>("getLastMessage")
        => history::last_message(api, req).await.map_err(ApiError::for_read),
    get(Api, "/channel/max_message_seq", "The seq of the newest message")
        .with("channel_id=g1&channel_type=2&login_uid=u1")
        .returns::<SeqJson>("getMaxMessageSeq")
        => history::max_message_seq(api, req).await.map_err(ApiError::for_read),
    post("/channel/messagesync", "A page of a channel's messages")
        .with_content_epoch()
        .with_body::<SyncBody>(
            r#"{"login_uid":"u1","channel_id":"g1","channel_type":2,"start_message_seq":40,
              "limit":3,"pull_mode":0}"#,
        )
        .requires(&["channel_id", "channel_type"])
        .returns::<PageJson>("syncHistory")
        => history::sync(api, req).await.map_err(ApiError::for_read),
    post("/message/event", "Append an event to a stream")
        .with_body::<EventBody>(
            r#"{"channel_id":"g1","channel_type":2,"client_msg_no":"c1","event_id":"e1",
              "event_type":"stream.delta","payload":{"kind":"text","delta":"Hel"}}"#,
        )
        .requires(&["channel_id", "channel_type", "client_msg_no", "event_id", "event_type"])
        .returns::<Data<AppendedJson<'_>>>("appendStreamEvent")
        => stream::event(api, req).await,
    post("/message/eventsync", "The last event of each substream")
        .with_body::<EventSyncBody>(EVENT_SYNC)
        .requires(&["channel_id", "channel_type", "client_msg_no"])
        .returns::<Data<SubstreamsJson<'_>>>("syncStreamEvents")
        => stream::event_sync(api, req).await.map_err(ApiError::for_read),
    post_both(Read(CONTENTS), "/cluster/message/eventsync", "As /message/eventsync")
        .with_body::<EventSyncBody>(EVENT_SYNC)
        .requires(&["channel_id", "channel_type", "client_msg_no"])
        .returns::<Data<SubstreamsJson<'_>>>("managerSyncStreamEvents")
        => stream::event_sync(api, req).await.map_err(ApiError::for_read),
}
