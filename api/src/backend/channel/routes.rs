//! Channels, their members and lists.

use jindou_core::model::channel_info::ListChange::{Add, Clear, Remove, Set};

use crate::{
    backend::channel::{
        self, ChannelBody, DisbandBody, DisbandedJson, InfoBody,
        list::{self, ClearBody, ListBody, RecipientsBody, SubscriberBody},
    },
    manager::audit,
    protocol::response::Status,
    route_spec::{Ports::Api, get, post, routes},
};

pub(crate) const CHANNEL: &str = r#"{"channel_id":"g1","channel_type":2}"#;
const SUBSCRIBERS: &str = r#"{"channel_id":"g1","channel_type":2,"subscribers":["u4"]}"#;
pub(crate) const UIDS: &str = r#"{"channel_id":"g1","channel_type":2,"uids":["u1"]}"#;

routes! { |api, req|
    post("/channel", "Create a channel, or change its flags")
        .dropped_on_disconnect()
        .with_body::<ChannelBody>(
            r#"{"channel_id":"g1","channel_type":2,"ban":0,"subscribers":["u1","u2"],"reset":0}"#,
        )
        .returns::<Status>("createChannel") => channel::create(api, req).await,
    post("/channel/info", "Change the flags of a channel")
        .dropped_on_disconnect()
        .with_body::<InfoBody>(r#"{"channel_id":"g1","channel_type":2,"ban":1}"#)
        .returns::<Status>("updateChannel") => channel::info(api, req).await,
    post("/channel/delete", "Disband a channel, and optionally erase its data")
        .dropped_on_disconnect()
        .recorded("channel_disband", channel::describe_delete)
        .with_body::<DisbandBody>(CHANNEL)
        .returns::<DisbandedJson>("disbandChannel") => channel::delete(api, req).await,
    post("/channel/subscriber_add", "Add members")
        .dropped_on_disconnect()
        .with_body::<SubscriberBody>(SUBSCRIBERS)
        .returns::<Status>("addSubscribers") => list::subscriber_add(api, req).await,
    post("/channel/subscriber_remove", "Remove members")
        .dropped_on_disconnect()
        .with_body::<SubscriberBody>(SUBSCRIBERS)
        .returns::<Status>("removeSubscribers") => list::subscriber_remove(api, req).await,
    post("/channel/subscriber_remove_all", "Remove all members")
        .dropped_on_disconnect()
        .recorded("channel_empty", audit::whole_channel)
        .with_body::<ClearBody>(CHANNEL)
        .returns::<Status>("removeAllSubscribers") => list::subscriber_remove_all(api, req).await,
    post("/tmpchannel/subscriber_set", "Set a temporary channel's recipients")
        .dropped_on_disconnect()
        .with_body::<RecipientsBody>(r#"{"channel_id":"t1","uids":["u1","u2"]}"#)
        .returns::<Status>("setTemporarySubscribers") => list::set_recipients(api, req).await,
    post("/channel/blacklist_add", "Add to the deny list")
        .dropped_on_disconnect()
        .with_body::<ListBody>(UIDS)
        .returns::<Status>("addToDenyList") => list::blacklist(api, req, Add).await,
    post("/channel/blacklist_set", "Replace the deny list")
        .dropped_on_disconnect()
        .with_body::<ListBody>(UIDS)
        .returns::<Status>("setDenyList") => list::blacklist(api, req, Set).await,
    post("/channel/blacklist_remove", "Remove from the deny list")
        .dropped_on_disconnect()
        .with_body::<ListBody>(UIDS)
        .returns::<Status>("removeFromDenyList") => list::blacklist(api, req, Remove).await,
    post("/channel/blacklist_remove_all", "Empty the deny list")
        .dropped_on_disconnect()
        .recorded("channel_pardon_all", audit::whole_channel)
        .with_body::<ClearBody>(CHANNEL)
        .returns::<Status>("clearDenyList") => list::blacklist(api, req, Clear).await,
    post("/channel/whitelist_add", "Add to the allow list")
        .dropped_on_disconnect()
        .with_body::<ListBody>(UIDS)
        .returns::<Status>("addToAllowList") => list::whitelist(api, req, Add).await,
    post("/channel/whitelist_set", "Replace the allow list")
        .dropped_on_disconnect()
        .with_body::<ListBody>(UIDS)
        .returns::<Status>("setAllowList") => list::whitelist(api, req, Set).await,
    post("/channel/whitelist_remove", "Remove from the allow list")
        .dropped_on_disconnect()
        .with_body::<ListBody>(UIDS)
        .returns::<Status>("removeFromAllowList") => list::whitelist(api, req, Remove).await,
    post("/channel/whitelist_remove_all", "Empty the allow list")
        .dropped_on_disconnect()
        .recorded("channel_disallow_all", audit::whole_channel)
        .with_body::<ClearBody>(CHANNEL)
        .returns::<Status>("clearAllowList") => list::whitelist(api, req, Clear).await,
    get(Api, "/channel/whitelist", "The allow list")
        .with("channel_id=g1&channel_type=2")
        .returns::<Vec<list::AllowedUserJson>>("getAllowList")
        => list::read_whitelist(api, req).await,
}
