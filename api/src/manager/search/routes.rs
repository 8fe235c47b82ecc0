//! Cluster-wide search routes.

use jindou_core::model::channel_info::List;

use crate::{
    auth::{Access::Read, VIEW},
    manager::search::{
        StatusBody, channels, conversations, members, messages, pagination::PageJson, replicas,
        users,
    },
    protocol::response::ApiError,
    route_spec::{Ports::Both, get, post_both, routes},
};

/// Channel search parameters. Empty values do not filter.
const CHANNELS: &str = "channel_id=&uid=&channel_type=0&ban=&disband=&subscriber_count_gte=0\
    &subscriber_count_lte=&denylist_count_gte=0&denylist_count_lte=&allowlist_count_gte=0\
    &allowlist_count_lte=&offset_created_at=0&pre=0&limit=20";
/// The same parameters for channels led by one node.
const NODE_CHANNELS: &str = "id=1001&channel_id=&channel_type=0&ban=&disband=\
    &subscriber_count_gte=0&subscriber_count_lte=&denylist_count_gte=0&denylist_count_lte=\
    &allowlist_count_gte=0&allowlist_count_lte=&offset_created_at=0&pre=0&limit=20";
const CHANNEL: &str = "id=g1&type=2";

routes! { |api, req|
    get(Both, "/cluster/channels", "Channels")
        .with(CHANNELS)
        .returns::<PageJson<channels::ChannelJson>>("listClusterChannels")
        => channels::search(api, req).await.map_err(ApiError::for_read),
    get(Both, "/cluster/nodes/{id}/channels", "Channels that a node leads")
        .with(NODE_CHANNELS)
        .returns::<channels::NodeChannelsJson>("listNodeChannels")
        => channels::led_by_node(api, req).await.map_err(ApiError::for_read),
    get(Both, "/cluster/users", "Users")
        .with("uid=&offset_created_at=0&pre=0&limit=20")
        .returns::<PageJson<users::UserJson>>("listClusterUsers")
        => users::users(api, req).await.map_err(ApiError::for_read),
    get(Both, "/cluster/devices", "Devices")
        .with("uid=&device_flag=0&offset_created_at=0&pre=0&limit=20")
        .returns::<PageJson<users::DeviceJson>>("listClusterDevices")
        => users::devices(api, req).await.map_err(ApiError::for_read),
    get(Both, "/cluster/conversations", "Conversations")
        .with("uid=u1&current_page=1&limit=20")
        .returns::<conversations::ConversationsJson>("listClusterConversations")
        => conversations::search(api, req).await.map_err(ApiError::for_read),
    get(Both, "/cluster/messages", "Messages of one channel, or of all")
        .with(
            "channel_id=g1&channel_type=2&message_id=0&client_msg_no=&from_uid=&payload=\
             &offset_message_id=0&offset_message_seq=0&pre=0&limit=20",
        )
        .returns::<messages::MessagesJson<'_>>("listClusterMessages")
        => messages::search(api, req).await.map_err(ApiError::for_read),
    get(Both, "/cluster/channels/{id}/{type}/subscribers", "The members of a channel")
        .with(CHANNEL)
        .returns::<Vec<String>>("listClusterChannelSubscribers")
        => members::list(api, req, List::Members).await.map_err(ApiError::for_read),
    get(Both, "/cluster/channels/{id}/{type}/denylist", "The deny list of a channel")
        .with(CHANNEL)
        .returns::<Vec<String>>("getClusterChannelDenyList")
        => members::list(api, req, List::Deny).await.map_err(ApiError::for_read),
    get(Both, "/cluster/channels/{id}/{type}/allowlist", "The allow list of a channel")
        .with(CHANNEL)
        .returns::<Vec<String>>("getClusterChannelAllowList")
        => members::list(api, req, List::Allow).await.map_err(ApiError::for_read),
    get(Both, "/cluster/channels/{id}/{type}/config", "A channel's leader and replicas")
        .with(CHANNEL)
        .returns::<replicas::ConfigJson>("getChannelReplication")
        => replicas::config(api, req).await.map_err(ApiError::for_read),
    get(Both, "/cluster/channels/{id}/{type}/replicas", "The replicas of a channel")
        .with(CHANNEL)
        .returns::<Vec<replicas::ReplicaJson>>("listChannelReplicas")
        => replicas::replicas(api, req).await.map_err(ApiError::for_read),
    get(Both, "/cluster/channels/{id}/{type}/localReplica", "This node's replica")
        .with(CHANNEL)
        .returns::<replicas::LocalReplicaJson>("getLocalChannelReplica")
        => replicas::local_replica(api, req).await.map_err(ApiError::for_read),
    post_both(Read(VIEW), "/cluster/channel/status", "Status and last seq of channels")
        .with_body::<StatusBody>(r#"{"channels":[{"channel_id":"g1","channel_type":2}]}"#)
        .returns::<Vec<replicas::StatusJson>>("getChannelReplicationStatuses")
        => replicas::status(api, req).await,
}
