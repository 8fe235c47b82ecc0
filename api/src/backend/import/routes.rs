//! The routes used by `jindou import`.

use crate::{
    auth::Access::Write,
    backend::import::{
        self, ImportChannelsBody, ImportConversationsBody, ImportDevicesBody, ImportListBody,
        ImportMessagesBody,
        changes::{self, ImportChangesBody, ReadChangesBody},
        checkpoint::{self, CheckpointBody},
        keys::{self, PartBody},
        read::{self, ReadChannelsBody, ReadUsersBody},
        streams::{self, ImportStreamBody, ReadStreamBody},
    },
    json::Verbatim,
    protocol::response::Status,
    route_spec::{Ports::Api, get, post_both, routes},
};

routes! { |api, req|
    post_both(Write("import"), "/migrate/messages", "Import messages with IDs and seqs")
        .with_body::<ImportMessagesBody>(
            r#"{"channel_id":"g1","channel_type":2,"messages":[
              {"message_id":1895423981234176000,"message_seq":1,"from_uid":"u1",
               "client_msg_no":"n1","timestamp":1735689600,"payload":"aGVsbG8="}]}"#,
        )
        .returns::<import::ImportedSeqJson>("importMessages") => import::messages(api, req).await,
    post_both(Write("import"), "/migrate/changes", "Import trims, edits and removals")
        .with_body::<ImportChangesBody>(
            r#"{"channel_id":"g1","channel_type":2,"floor":1,"messages":[
              {"message_id":1895423981234176001,"message_seq":2,"version":"1","is_deleted":1}]}"#,
        )
        .returns::<Status>("importChanges") => changes::write(api, req).await,
    post_both(Write("import"), "/migrate/changes/read", "List edited and removed messages")
        .with_body::<ReadChangesBody>(r#"{"channel_id":"g1","channel_type":2,"after":0}"#)
        .returns::<changes::ChangedSeqsJson>("readStoredChanges") => changes::read(api, req).await,
    post_both(Write("import"), "/migrate/conversations", "Write conversations")
        .with_body::<ImportConversationsBody>(
            r#"{"conversations":[
              {"uid":"u1","channel_id":"g1","channel_type":2,"readed_to_msg_seq":9,
               "created_at":1735689600,"updated_at":1735689600}]}"#,
        )
        .returns::<Status>("importConversations") => import::conversations(api, req).await,
    post_both(Write("import"), "/migrate/conversations/read", "Read conversations")
        .with_body::<ReadUsersBody>(r#"{"uids":["u1"]}"#)
        .returns::<Vec<read::StoredConversationJson>>("readStoredConversations")
        => read::conversations(api, req).await,
    post_both(Write("import"), "/migrate/devices", "Write devices and their tokens")
        .with_body::<ImportDevicesBody>(
            r#"{"devices":[{"uid":"u1","device_flag":0,"device_level":1,"token":"t0k3n"}]}"#,
        )
        .returns::<Status>("importDevices") => import::devices(api, req).await,
    post_both(Write("import"), "/migrate/list", "Write the members or a list of a channel")
        .with_body::<ImportListBody>(
            r#"{"channel_id":"g1","channel_type":2,"list":"subscribers","uids":["u1","u2"]}"#,
        )
        .returns::<Status>("importList") => import::list(api, req).await,
    post_both(Write("import"), "/migrate/devices/read", "Read devices with token digests")
        .with_body::<ReadUsersBody>(r#"{"uids":["u1"]}"#)
        .returns::<Vec<read::StoredDeviceJson>>("readStoredDevices")
        => read::devices(api, req).await,
    post_both(Write("import"), "/migrate/channels", "Write the flags of channels")
        .with_body::<ImportChannelsBody>(
            r#"{"channels":[{"channel_id":"u1","channel_type":1,"flags":{"send_ban":1}}]}"#,
        )
        .returns::<Status>("importChannels") => import::channels(api, req).await,
    post_both(Write("import"), "/migrate/channels/read", "Read flags, lists and last seqs")
        .with_body::<ReadChannelsBody>(r#"{"channels":[{"channel_id":"g1","channel_type":2}]}"#)
        .returns::<Vec<read::StoredChannelJson>>("readStoredChannels")
        => read::channels(api, req).await,
    post_both(Write("import"), "/migrate/stream", "Write the substreams of a message")
        .with_body::<ImportStreamBody>(
            r#"{"channel_id":"g1","channel_type":2,"client_msg_no":"n1","substreams":[
              {"event_key":"main","status":"closed","msg_event_seq":1,
               "snapshot":"{\"kind\":\"text\",\"text\":\"hello\"}"}]}"#,
        )
        .returns::<Status>("importStream") => streams::write(api, req).await,
    post_both(Write("import"), "/migrate/stream/read", "Read the substreams of a message")
        .with_body::<ReadStreamBody>(r#"{"channel_id":"g1","channel_type":2,"client_msg_no":"n1"}"#)
        .returns::<Vec<streams::SubstreamBody>>("readStoredStream")
        => streams::read(api, req).await,
    post_both(Write("import"), "/migrate/keys/read", "List all uids and channels")
        .with_body::<PartBody>(r#"{"part":0}"#)
        .returns::<keys::KeysJson>("readStoredKeys") => keys::read(api, req).await,
    post_both(Write("import"), "/migrate/checkpoint", "Store the import's checkpoint")
        .with_body::<CheckpointBody>(r#"{"checkpoint":{"positions":{}}}"#)
        .returns::<Status>("writeImportCheckpoint") => checkpoint::write(api, req).await,
    post_both(Write("import"), "/migrate/checkpoint/read", "Read the import's checkpoint")
        .returns::<Verbatim<'_>>("readImportCheckpoint") => checkpoint::read(api).await,
    post_both(Write("import"), "/migrate/system_accounts", "Write system accounts")
        .with_body::<import::ImportSystemAccountsBody>(r#"{"uids":["robot"]}"#)
        .returns::<Status>("importSystemAccounts") => import::system_accounts(api, req).await,
    post_both(Write("import"), "/migrate/pause", "Pause or resume all other writes")
        .with_body::<import::ImportPauseBody>(r#"{"writes":0}"#)
        .returns::<Status>("pauseForImport") => import::pause(api, req).await,
    get(Api, "/migrate/result", "Status of a v1 import (not supported)")
        .returns::<import::ImportResultJson>("getImportResult") => import::result(),
}
