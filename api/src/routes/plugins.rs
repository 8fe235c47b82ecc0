//! Tag and plugin routes.

use super::{
    Ports::{Both, Manager},
    Row, Verb, get, post, post_both, routes,
};
use crate::{
    audit,
    manager::Need::{Always, Known, Shown},
    plugin::{self, BindingBody, ConfigBody, UninstallBody, all, host, install},
    tag::{self, RemoveBody},
};

const BINDING: &str = r#"{"uid":"u1","plugin_no":"p1"}"#;
const CALL: &str = "Call a plugin";

routes! { Plugins |api, call|
    Tag = get(Both, "/tag", "A channel's current recipients")
        .with("channel_id=g1&channel_type=2&tag_key=") => tag::tag(api, call).await,
    Tags = get(Both, "/tags", "Always empty: recipients are not cached") => tag::tags(),
    TagRemove = post_both(Known("tagRemove"), "/tag/remove", "No-op: recipients are not cached")
        .reads::<RemoveBody>(r#"{"tag_key":"2-g1"}"#) => tag::remove(api, call).await,
    List = get(Both, "/plugins", "The plugins of a node")
        .with("type=&node_id=0") => host::list(api, call).await,
    Lines = get(Both, "/pluginlogs/{plugin}", "A plugin's log output")
        .with("plugin=p1&limit=100&node_id=0") => host::lines(api, call).await,
    Bindings = get(Both, "/plugin/bind", "List plugin bindings")
        .with("uid=u1&plugin_no=") => plugin::bindings(api, call).await,
    // Binding users to plugins requires a token, as in v2.
    Bind = post_both(Shown("pluginUserAdd"), "/plugin/bind", "Bind a user to a plugin")
        .acts("plugin_bind", audit::binding)
        .reads::<BindingBody>(BINDING) => plugin::bind(api, call).await,
    BindUser = post("/user/update_plugin_no", "Bind a user to a plugin")
        .reads::<BindingBody>(BINDING) => plugin::bind(api, call).await,
    Unbind = post_both(Shown("pluginUserDelete"), "/plugin/unbind", "Undo a binding")
        .acts("plugin_unbind", audit::binding)
        .reads::<BindingBody>(BINDING) => plugin::unbind(api, call).await,
    Uninstall = post_both(Always("pluginUninstall"), "/plugin/uninstall", "Remove a plugin")
        .acts("plugin_uninstall", audit::plugin)
        .reads::<UninstallBody>(r#"{"plugin_no":"p1","node_id":0}"#)
        => host::uninstall(api, call).await,
    Restart = post_both(Always("pluginConfigUpdate"), "/plugin/restart", "Restart a plugin")
        .acts("plugin_restart", audit::plugin)
        .reads::<UninstallBody>(r#"{"plugin_no":"p1","node_id":0}"#)
        => host::restart(api, call).await,
    // Installing executes code on every node.
    Install = post_both(Shown("pluginInstall"), "/plugin/install", "Install a plugin on all nodes")
        .with("file=p1.wkp")
        .acts("plugin_install", audit::upload)
        .takes_plugin() => install::install(api, call).await,
    All = get(Manager, "/manager/plugins", "The plugins of all nodes")
        .with("type=&node_id=0") => all::all(api, call).await,
    Configure = post_both(Always("pluginConfigUpdate"), "/pluginconfig/{plugin}", "Configure a plugin")
        .with("plugin=p1")
        .acts("plugin_configure", audit::plugin)
        .reads::<ConfigBody>(r#"{"node_id":1001,"config":{}}"#) => host::configure(api, call).await,
    // Plugin behaviour is opaque, so every method but GET counts as a write.
    Root = Row::new(Verb::Any, Both, Known("pluginCall"), "/plugins/{plugin}/", CALL)
        .with("plugin=p1") => Ok(host::forward(api, call).await),
    Call = Row::new(Verb::Any, Both, Known("pluginCall"), "/plugins/{plugin}/{*path}", CALL)
        .with("plugin=p1&path=x") => Ok(host::forward(api, call).await),
}
