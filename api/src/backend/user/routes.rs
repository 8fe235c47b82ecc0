//! Users, their devices, and system accounts.

use crate::{
    backend::user::{
        devices::{self, DeviceQuitBody, TokenBody},
        system_accounts::{self, UidsBody},
    },
    protocol::response::Status,
    route_spec::{Ports::Api, get, post, routes},
};

const UIDS: &str = r#"{"uids":["u_10000"]}"#;

routes! { |api, req|
    post("/user/token", "Register a device, or change its token")
        .dropped_on_disconnect()
        .with_body::<TokenBody>(r#"{"uid":"u1","token":"t0k3n","device_flag":0,"device_level":1}"#)
        .returns::<Status>("setToken") => devices::token(api, req).await,
    post("/user/device_quit", "Revoke a device's token and close its connections")
        .dropped_on_disconnect()
        .with_body::<DeviceQuitBody>(r#"{"uid":"u1","device_flag":-1}"#)
        .returns::<Status>("quitDevice") => devices::device_quit(api, req).await,
    post("/user/onlinestatus", "Online status of users. The list of uids must not be empty")
        .with_body::<Vec<String>>(r#"["u1","u2"]"#)
        .returns::<Vec<devices::OnlineJson<'_>>>("getOnlineStatus")
        => devices::online_status(api, req).await,
    get(Api, "/user/systemuids", "The system accounts")
        .returns::<Vec<&str>>("listSystemAccounts") => system_accounts::list(api).await,
    post("/user/systemuids_add", "Add system accounts")
        .dropped_on_disconnect()
        .with_body::<UidsBody>(UIDS)
        .returns::<Status>("addSystemAccounts") => system_accounts::change(api, req, true).await,
    post("/user/systemuids_remove", "Remove system accounts")
        .dropped_on_disconnect()
        .with_body::<UidsBody>(UIDS)
        .returns::<Status>("removeSystemAccounts")
        => system_accounts::change(api, req, false).await,
    post("/user/systemuids_add_to_cache", "Add system accounts on this node only")
        .with_body::<UidsBody>(UIDS)
        .returns::<Status>("addCachedSystemAccounts")
        => system_accounts::change_cache(api, req, true).await,
    post("/user/systemuids_remove_from_cache", "Remove system accounts on this node only")
        .with_body::<UidsBody>(UIDS)
        .returns::<Status>("removeCachedSystemAccounts")
        => system_accounts::change_cache(api, req, false).await,
}
