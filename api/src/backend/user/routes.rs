//! Users, their devices, and system accounts.

use super::{Ports::Api, get, post, routes};
use crate::backend::user::{
    devices::{self, DeviceQuitBody, TokenBody},
    system_accounts::{self, UidsBody},
};

const UIDS: &str = r#"{"uids":["u_10000"]}"#;

routes! { Users |api, call|
    Token = post("/user/token", "Register a device, or change its token")
        .with_body::<TokenBody>(r#"{"uid":"u1","token":"t0k3n","device_flag":0,"device_level":1}"#)
        => devices::token(api, call).await,
    DeviceQuit = post("/user/device_quit", "Revoke a device's token and close its connections")
        .with_body::<DeviceQuitBody>(r#"{"uid":"u1","device_flag":-1}"#)
        => devices::device_quit(api, call).await,
    OnlineStatus = post("/user/onlinestatus", "Online status of users")
        .with_body::<Vec<String>>(r#"["u1","u2"]"#) => devices::online_status(api, call).await,
    Systems = get(Api, "/user/systemuids", "The system accounts")
        => system_accounts::list(api).await,
    SystemsAdd = post("/user/systemuids_add", "Add system accounts")
        .with_body::<UidsBody>(UIDS) => system_accounts::change(api, call, true).await,
    SystemsRemove = post("/user/systemuids_remove", "Remove system accounts")
        .with_body::<UidsBody>(UIDS) => system_accounts::change(api, call, false).await,
    CacheAdd = post("/user/systemuids_add_to_cache", "Add system accounts on this node only")
        .with_body::<UidsBody>(UIDS) => system_accounts::change_cache(api, call, true).await,
    CacheRemove = post("/user/systemuids_remove_from_cache", "Remove system accounts on this node only")
        .with_body::<UidsBody>(UIDS) => system_accounts::change_cache(api, call, false).await,
}
