//! Retention and erasure routes.

use super::{
    erasure::{self, EraseBody},
    policy::{self, ChannelPolicyBody, PolicyBody},
    preview,
};
use crate::{
    auth::{
        Access::{Write, WriteOrAnonymous},
        RETENTION, USERS,
    },
    protocol::response::Status,
    route_spec::{
        Ports::{Both, Manager},
        get, post_both, routes,
    },
};

routes! { |api, req|
    get(Both, "/cluster/retention", "The cluster's retention policy")
        .with_error_codes()
        .returns::<policy::PolicyJson>("getClusterRetention")
        => policy::get_cluster(api, req).await,
    post_both(Write(RETENTION), "/cluster/retention", "Set the cluster's retention policy")
        .audited("cluster_retention", policy::describe_cluster)
        .with_body::<PolicyBody>(r#"{"max_age":7776000,"max_count":0}"#)
        .with_error_codes()
        .returns::<Status>("setClusterRetention") => policy::set_cluster(api, req).await,
    get(Both, "/channel/retention", "A channel's effective retention policy")
        .with("channel_id=g1&channel_type=2&login_uid=u1")
        .with_error_codes()
        .returns::<policy::ChannelPolicyJson>("getChannelRetention")
        => policy::get_channel(api, req).await,
    post_both(WriteOrAnonymous(RETENTION), "/channel/retention", "Set a channel's retention policy")
        .audited("channel_retention", policy::describe_channel)
        .destructive()
        .with_body::<ChannelPolicyBody>(r#"{"channel_id":"g1","channel_type":2,"max_count":1000}"#)
        .with_error_codes()
        .returns::<Status>("setChannelRetention") => policy::set_channel(api, req).await,
    get(Manager, "/manager/retention/preview", "What a retention policy would trim now")
        .with("max_age=7776000&max_count=0&channel_id=g1&channel_type=2&login_uid=u1")
        .with_error_codes()
        .returns::<preview::Preview>("previewRetention") => preview::preview(api, req).await,
    get(Both, "/user/erase", "The state of a user's erasure")
        .with("uid=u1")
        .with_error_codes()
        .returns::<erasure::StatusJson>("getErasure") => erasure::status(api, req).await,
    post_both(Write(USERS), "/user/erase", "Erase a user")
        .dropped_on_disconnect()
        .audited("user_erase", erasure::describe)
        .with_body::<EraseBody>(r#"{"uid":"u1","keep_messages":0}"#)
        .with_error_codes()
        .returns::<Status>("eraseUser") => erasure::start(api, req).await,
    get(Manager, "/manager/erasures", "Running and recent erasures")
        .with_error_codes()
        .returns::<erasure::ListJson>("listErasures") => erasure::list(api).await,
}
