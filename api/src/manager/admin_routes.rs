//! Admin actions on channels and users. Each supports a dry run and is audited.

use jindou_core::model::channel_info::{
    Flag,
    ListChange::{Add, Remove},
};

use crate::{
    auth::{Access::Write, CHANNELS, USERS},
    backend::{
        channel::{
            DeleteBody,
            list::{self, ListBody, SubscriberBody},
            routes::{CHANNEL, UIDS},
        },
        user::devices::{self, DeviceQuitBody},
    },
    manager::{
        audit,
        bans::{self, UserBody},
    },
    protocol::response::Status,
    route_spec::{RouteSpec, post_manager, routes},
};

const SUBSCRIBERS: &str = r#"{"channel_id":"g1","channel_type":2,"subscribers":["u1"]}"#;
const USER: &str = r#"{"uid":"u1"}"#;

/// An admin action on a channel.
const fn channel(name: &'static str, path: &'static str, summary: &'static str) -> RouteSpec {
    post_manager(Write(CHANNELS), path, summary).audited(name, audit::channel)
}

/// An admin action on a user.
const fn user(name: &'static str, path: &'static str, summary: &'static str) -> RouteSpec {
    post_manager(Write(USERS), path, summary).audited(name, audit::user)
}

routes! { |api, req|
    channel("channel_ban", "/manager/channel/ban", "Ban a channel, blocking all sends")
        .with_body::<DeleteBody>(CHANNEL)
        .returns::<Status>("banChannel")
        => bans::set_channel_flag(api, req, (Flag::Ban, true)).await,
    channel("channel_unban", "/manager/channel/unban", "Unban a channel")
        .with_body::<DeleteBody>(CHANNEL)
        .returns::<Status>("unbanChannel")
        => bans::set_channel_flag(api, req, (Flag::Ban, false)).await,
    channel("channel_disband", "/manager/channel/disband", "Disband a channel")
        .with_body::<DeleteBody>(CHANNEL)
        .returns::<Status>("disbandChannelAsManager")
        => bans::set_channel_flag(api, req, (Flag::Disband, true)).await,
    channel("channel_restore", "/manager/channel/restore", "Restore a disbanded channel")
        .with_body::<DeleteBody>(CHANNEL)
        .returns::<Status>("restoreChannel")
        => bans::set_channel_flag(api, req, (Flag::Disband, false)).await,
    channel("channel_join", "/manager/channel/subscriber_add", "Add members")
        .with_body::<SubscriberBody>(SUBSCRIBERS)
        .returns::<Status>("addSubscribersAsManager") => list::subscriber_add(api, req).await,
    channel("channel_leave", "/manager/channel/subscriber_remove", "Remove members")
        .with_body::<SubscriberBody>(SUBSCRIBERS)
        .returns::<Status>("removeSubscribersAsManager") => list::subscriber_remove(api, req).await,
    channel("channel_deny", "/manager/channel/blacklist_add", "Add to the deny list")
        .with_body::<ListBody>(UIDS)
        .returns::<Status>("addToDenyListAsManager") => list::blacklist(api, req, Add).await,
    channel("channel_pardon", "/manager/channel/blacklist_remove", "Remove from the deny list")
        .with_body::<ListBody>(UIDS)
        .returns::<Status>("removeFromDenyListAsManager")
        => list::blacklist(api, req, Remove).await,
    channel("channel_allow", "/manager/channel/whitelist_add", "Add to the allow list")
        .with_body::<ListBody>(UIDS)
        .returns::<Status>("addToAllowListAsManager") => list::whitelist(api, req, Add).await,
    channel("channel_disallow", "/manager/channel/whitelist_remove", "Remove from the allow list")
        .with_body::<ListBody>(UIDS)
        .returns::<Status>("removeFromAllowListAsManager")
        => list::whitelist(api, req, Remove).await,
    user("user_ban", "/manager/user/ban", "Ban a user from logging in")
        .with_body::<UserBody>(USER)
        .returns::<Status>("banUser") => bans::set_user_flag(api, req, (Flag::Ban, true)).await,
    user("user_unban", "/manager/user/unban", "Unban a user")
        .with_body::<UserBody>(USER)
        .returns::<Status>("unbanUser") => bans::set_user_flag(api, req, (Flag::Ban, false)).await,
    user("user_mute", "/manager/user/mute", "Mute a user")
        .with_body::<UserBody>(USER)
        .returns::<Status>("muteUser")
        => bans::set_user_flag(api, req, (Flag::SendBan, true)).await,
    user("user_unmute", "/manager/user/unmute", "Unmute a user")
        .with_body::<UserBody>(USER)
        .returns::<Status>("unmuteUser")
        => bans::set_user_flag(api, req, (Flag::SendBan, false)).await,
    user("user_logout", "/manager/user/device_quit", "Log a user's devices out")
        .with_body::<DeviceQuitBody>(r#"{"uid":"u1","device_flag":-1}"#)
        .returns::<Status>("logOutDevicesAsManager") => devices::device_quit(api, req).await,
}
