//! The routes used by `jindou import`.

use crate::{
    auth::Access::Write,
    backend::import::{
        self, ImportConversationsBody, ImportDevicesBody, ImportListBody, ImportMessagesBody,
        ReadConversationsBody,
    },
    route_spec::{Ports::Api, get, post_both, routes},
};

routes! { |api, req|
    post_both(Write("import"), "/migrate/messages", "Import messages with IDs and seqs")
        .with_body::<ImportMessagesBody>(
            r#"{"channel_id":"g1","channel_type":2,"messages":[
              {"message_id":1895423981234176000,"message_seq":1,"from_uid":"u1",
               "client_msg_no":"n1","timestamp":1735689600,"payload":"aGVsbG8="}]}"#,
        ) => import::messages(api, req).await,
    post_both(Write("import"), "/migrate/conversations", "Write conversations")
        .with_body::<ImportConversationsBody>(
            r#"{"conversations":[
              {"uid":"u1","channel_id":"g1","channel_type":2,"readed_to_msg_seq":9,
               "created_at":1735689600,"updated_at":1735689600}]}"#,
        ) => import::conversations(api, req).await,
    post_both(Write("import"), "/migrate/conversations/read", "Read conversations")
        .with_body::<ReadConversationsBody>(r#"{"uids":["u1"]}"#)
        => import::read_conversations(api, req).await,
    post_both(Write("import"), "/migrate/devices", "Write devices and their tokens")
        .with_body::<ImportDevicesBody>(
            r#"{"devices":[{"uid":"u1","device_flag":0,"device_level":1,"token":"t0k3n"}]}"#,
        ) => import::devices(api, req).await,
    post_both(Write("import"), "/migrate/list", "Write the members or a list of a channel")
        .with_body::<ImportListBody>(
            r#"{"channel_id":"g1","channel_type":2,"list":"subscribers","uids":["u1","u2"]}"#,
        ) => import::list(api, req).await,
    get(Api, "/migrate/result", "Status of a v1 import (not supported)")
        => import::result(),
}
