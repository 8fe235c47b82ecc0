//! Admin actions on channels and users. Each supports a dry run and is audited.

use jindou_core::model::channel_info::{
    Flag,
    ListChange::{Add, Remove},
};

use super::{
    RouteSpec,
    channels::{CHANNEL, UIDS},
    post_manager, routes,
};
use crate::{
    auth::Access::Write,
    backend::{
        channel::{
            DeleteBody,
            list::{self, ListBody, SubscriberBody},
        },
        user::devices::{self, DeviceQuitBody},
    },
    manager::{
        audit,
        bans::{self, UserBody},
    },
};

/// The permission to change channels and their lists.
pub(crate) const CHANNELS: &str = "channelChange";
/// The permission to ban and mute users.
pub(crate) const USERS: &str = "userChange";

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

routes! { Acts |api, call|
    Ban = channel("channel_ban", "/manager/channel/ban", "Ban a channel, blocking all sends")
        .with_body::<DeleteBody>(CHANNEL) => bans::set_channel_flag(api, call, (Flag::Ban, true)).await,
    Unban = channel("channel_unban", "/manager/channel/unban", "Unban a channel")
        .with_body::<DeleteBody>(CHANNEL) => bans::set_channel_flag(api, call, (Flag::Ban, false)).await,
    Disband = channel("channel_disband", "/manager/channel/disband", "Disband a channel")
        .with_body::<DeleteBody>(CHANNEL)
        => bans::set_channel_flag(api, call, (Flag::Disband, true)).await,
    Restore = channel("channel_restore", "/manager/channel/restore", "Restore a disbanded channel")
        .with_body::<DeleteBody>(CHANNEL)
        => bans::set_channel_flag(api, call, (Flag::Disband, false)).await,
    Join = channel("channel_join", "/manager/channel/subscriber_add", "Add members")
        .with_body::<SubscriberBody>(SUBSCRIBERS) => list::subscriber_add(api, call).await,
    Leave = channel("channel_leave", "/manager/channel/subscriber_remove", "Remove members")
        .with_body::<SubscriberBody>(SUBSCRIBERS) => list::subscriber_remove(api, call).await,
    Deny = channel("channel_deny", "/manager/channel/blacklist_add", "Add to the deny list")
        .with_body::<ListBody>(UIDS) => list::blacklist(api, call, Add).await,
    Pardon = channel("channel_pardon", "/manager/channel/blacklist_remove", "Remove from the deny list")
        .with_body::<ListBody>(UIDS) => list::blacklist(api, call, Remove).await,
    Allow = channel("channel_allow", "/manager/channel/whitelist_add", "Add to the allow list")
        .with_body::<ListBody>(UIDS) => list::whitelist(api, call, Add).await,
    Disallow = channel("channel_disallow", "/manager/channel/whitelist_remove", "Remove from the allow list")
        .with_body::<ListBody>(UIDS) => list::whitelist(api, call, Remove).await,
    UserBan = user("user_ban", "/manager/user/ban", "Ban a user from logging in")
        .with_body::<UserBody>(USER) => bans::set_user_flag(api, call, (Flag::Ban, true)).await,
    UserUnban = user("user_unban", "/manager/user/unban", "Unban a user")
        .with_body::<UserBody>(USER) => bans::set_user_flag(api, call, (Flag::Ban, false)).await,
    UserMute = user("user_mute", "/manager/user/mute", "Mute a user")
        .with_body::<UserBody>(USER) => bans::set_user_flag(api, call, (Flag::SendBan, true)).await,
    UserUnmute = user("user_unmute", "/manager/user/unmute", "Unmute a user")
        .with_body::<UserBody>(USER) => bans::set_user_flag(api, call, (Flag::SendBan, false)).await,
    UserLogout = user("user_logout", "/manager/user/device_quit", "Log a user's devices out")
        .with_body::<DeviceQuitBody>(r#"{"uid":"u1","device_flag":-1}"#)
        => devices::device_quit(api, call).await,
}
