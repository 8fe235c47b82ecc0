//! Tag and plugin routes.

use crate::{
    auth::Access::{Write, WriteOrAnonymous, WriteWithToken},
    backend::{
        plugin::{self, BindingBody, ConfigBody, UninstallBody, host, install, inventory},
        tag::{self, RemoveBody},
    },
    manager::audit,
    protocol::response::Status,
    route_spec::{
        Ports::{Both, Manager},
        RouteSpec, Verb, get, post, post_both, routes,
    },
    search::{self, SearchBody, SearchResponse},
};

const BINDING: &str = r#"{"uid":"u1","plugin_no":"p1"}"#;
const CALL: &str = "Call a plugin";

routes! { |api, req|
    get(Both, "/tag", "A channel's current recipients")
        .with("channel_id=g1&channel_type=2&tag_key=")
        .returns::<tag::TagJson<'_>>("getTag") => tag::tag(api, req).await,
    get(Both, "/tags", "Always empty: recipients are not cached")
        .returns::<Vec<tag::TagJson<'_>>>("listTags") => tag::tags(),
    post_both(WriteOrAnonymous("tagRemove"), "/tag/remove", "No-op: recipients are not cached")
        .with_body::<RemoveBody>(r#"{"tag_key":"2-g1"}"#)
        .returns::<Status>("removeTag") => tag::remove(api, req).await,
    get(Both, "/plugins", "The plugins of a node")
        .with("type=&node_id=0")
        .returns::<Vec<host::PluginJson>>("listPlugins") => host::list(api, req).await,
    get(Both, "/pluginlogs/{plugin}", "A plugin's log output")
        .with("plugin=p1&limit=100&node_id=0")
        .returns::<host::PluginLogJson>("getPluginLog") => host::lines(api, req).await,
    get(Both, "/plugin/bind", "List plugin bindings")
        .with("uid=u1&plugin_no=")
        .returns::<Vec<plugin::BindingJson>>("listPluginBindings")
        => plugin::bindings(api, req).await,
    // Binding users to plugins requires a token, as in v2.
    post_both(WriteWithToken("pluginUserAdd"), "/plugin/bind", "Bind a user to a plugin")
        .audited("plugin_bind", audit::binding)
        .with_body::<BindingBody>(BINDING)
        .returns::<Status>("bindPlugin") => plugin::bind(api, req).await,
    post("/user/update_plugin_no", "Bind a user to a plugin")
        .with_body::<BindingBody>(BINDING)
        .returns::<Status>("setUserPlugin") => plugin::bind(api, req).await,
    post_both(WriteWithToken("pluginUserDelete"), "/plugin/unbind", "Undo a binding")
        .audited("plugin_unbind", audit::binding)
        .with_body::<BindingBody>(BINDING)
        .returns::<Status>("unbindPlugin") => plugin::unbind(api, req).await,
    post_both(Write("pluginUninstall"), "/plugin/uninstall", "Remove a plugin")
        .audited("plugin_uninstall", audit::plugin)
        .with_body::<UninstallBody>(r#"{"plugin_no":"p1","node_id":0}"#)
        .returns::<Status>("uninstallPlugin") => host::uninstall(api, req).await,
    post_both(Write("pluginConfigUpdate"), "/plugin/restart", "Restart a plugin")
        .audited("plugin_restart", audit::plugin)
        .with_body::<UninstallBody>(r#"{"plugin_no":"p1","node_id":0}"#)
        .returns::<Status>("restartPlugin") => host::restart(api, req).await,
    // Installing executes code on every node.
    post_both(WriteWithToken("pluginInstall"), "/plugin/install", "Install a plugin on all nodes")
        .with("file=p1.wkp")
        .audited("plugin_install", audit::upload)
        .with_upload()
        .returns::<install::InstalledPluginJson<'_>>("installPlugin")
        => install::install(api, req).await,
    get(Manager, "/manager/plugins", "The plugins of all nodes")
        .with("type=&node_id=0")
        .returns::<inventory::PluginInventoryJson>("listPluginsOfAllNodes")
        => inventory::all(api, req).await,
    post_both(Write("pluginConfigUpdate"), "/pluginconfig/{plugin}", "Configure a plugin")
        .with("plugin=p1")
        .audited("plugin_configure", audit::plugin)
        .with_body::<ConfigBody>(r#"{"node_id":1001,"config":{}}"#)
        .returns::<Status>("configurePlugin") => host::configure(api, req).await,
    post_both(WriteOrAnonymous("pluginCall"), search::PATH, search::SUMMARY)
        .with_error_codes()
        .with_content_epoch()
        .with_body::<SearchBody>(search::EXAMPLE)
        .requires(&["uid"])
        .returns::<SearchResponse>("searchMessages") => search::search_or_forward(api, req).await,
    // Plugin behaviour is opaque, so every method but GET counts as a write.
    RouteSpec::new(Verb::Any, Both, WriteOrAnonymous("pluginCall"), "/plugins/{plugin}/", CALL)
        .with("plugin=p1")
        .returns_media("callPluginRoot", "*/*") => Ok(host::forward(api, req).await),
    RouteSpec::new(Verb::Any, Both, WriteOrAnonymous("pluginCall"), "/plugins/{plugin}/{*path}", CALL)
        .with("plugin=p1&path=x")
        .returns_media("callPlugin", "*/*") => Ok(host::forward(api, req).await),
}
