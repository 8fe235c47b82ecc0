//! Tests the web UI in a real browser. See `tests/browser/README.md`.

use std::{fs, process::Command, time::Duration};

use jindou_testkit::{
    cluster::Nodes,
    copy_dir,
    external_clients::{npm, repository, run_checked, run_client, tool},
    node::Node,
    ports::Ports,
    server_binary,
};

use crate::integrations::plugin_upload;

/// Timeout of a browser script. The page reconnects after three seconds.
pub(crate) const SCRIPT_TIMEOUT: Duration = Duration::from_secs(240);
/// Steps that `main.js` must report.
const STEPS: usize = 17;
/// Steps of `client_api.js`.
const CLIENT_API_STEPS: usize = 8;
/// Steps of `room.js`.
const ROOM_STEPS: usize = 8;
/// Steps of `messenger.js`.
const MESSENGER_STEPS: usize = 10;
/// Steps of `first_visit.js`.
const FIRST_VISIT_STEPS: usize = 7;
/// Steps of `manager.js`.
const MANAGER_STEPS: usize = 9;
/// Steps of `manager_pages.js`.
const MANAGER_PAGES_STEPS: usize = 19;
/// Steps of `trace.js`.
const TRACE_STEPS: usize = 5;
/// Steps of `plugins.js`.
const PLUGIN_STEPS: usize = 6;
/// Steps of `sync_features.js`.
const SYNC_FEATURES_STEPS: usize = 8;
/// Steps of `sync_recovery.js`.
const SYNC_RECOVERY_STEPS: usize = 7;
const MANAGER_TOKEN: &str = "demo-manager-token";
const WEBHOOK_SECRET: &str = "manual-webhook-secret";
/// The scripts and their package files.
const SCRIPT_FILES: [&str; 21] = [
    "package.json",
    "package-lock.json",
    ".npmrc",
    "client_api.js",
    "first_app.js",
    "first_visit.js",
    "main.js",
    "manager.js",
    "manager_pages.js",
    "messenger.js",
    "manual.js",
    "monitoring.js",
    "operators.js",
    "person.js",
    "plugins.js",
    "room.js",
    "sync_client.js",
    "sync_device.js",
    "sync_features.js",
    "sync_recovery.js",
    "trace.js",
];

/// A command that runs a script of `tests/browser`.
pub(crate) fn script(name: &str) -> Command {
    let mut command = Command::new("node");
    command
        .arg(name)
        .current_dir(npm("browser", &repository("tests/browser"), &SCRIPT_FILES))
        .env("JINDOU_CHROMIUM", tool("chromium-headless-shell"));
    command
}

/// The address of a backend from the manual, which a script runs and which receives `msg.offline`.
pub(crate) struct ManualBackend {
    ports: Ports,
    webhook_url: String,
}

impl ManualBackend {
    pub(crate) fn reserve() -> Self {
        let ports = Ports::reserve();
        let webhook_url = format!("http://{}/hook", ports.address(0));
        Self { ports, webhook_url }
    }

    /// The settings of the nodes.
    pub(crate) fn settings(&self) -> [(&str, &str); 4] {
        [
            ("WK_WEBHOOK_HTTPADDR", self.webhook_url.as_str()),
            ("WK_WEBHOOK_SECRET", WEBHOOK_SECRET),
            ("WK_WEBHOOK_FOCUSEVENTS", "msg.offline"),
            ("WK_WEBHOOK_UNREADON", "true"),
        ]
    }

    pub(crate) fn configure(&self, script: &mut Command) {
        script
            .env("JINDOU_DEMO", format!("http://{}", self.ports.address(0)))
            .env("JINDOU_REPOSITORY", repository(""))
            .env("WK_WEBHOOK_SECRET", WEBHOOK_SECRET);
    }
}

#[test]
fn sync_client_has_messenger_features() {
    let backend = ManualBackend::reserve();
    let mut command = script("sync_features.js");
    backend.configure(&mut command);
    run_sync_script(&mut command, SYNC_FEATURES_STEPS, &backend.settings());
}

#[test]
fn sync_client_recovers_from_app_and_storage_faults() {
    run_sync_script(&mut script("sync_recovery.js"), SYNC_RECOVERY_STEPS, &[]);
}

fn run_sync_script(command: &mut Command, steps: usize, settings: &[(&str, &str)]) {
    let mut node = Node::prepare(settings);
    node.set("WK_CLIENTCOMMANDS", "none");
    node.enable_client_api("1");
    node.restart();
    command
        .env("JINDOU_API", format!("http://{}", node.api_address()))
        .env("JINDOU_CLIENT_API", format!("http://{}", node.client_api()))
        .env("JINDOU_WS", format!("ws://{}", node.ws()))
        .env("JINDOU_FOLDER", node.dir());
    run_client(&mut node, command, steps, SCRIPT_TIMEOUT);
}

#[test]
fn demo_page_chat() {
    let mut node = Node::prepare(&[]);
    node.use_default_auth();
    node.restart();
    run_demo_script(node, "main.js", STEPS);
}

#[test]
fn demo_page_client_api() {
    let node = Node::start_with(&[
        ("WK_PROFILE", "closed"),
        ("WK_CLIENTTLS", "gateway"),
        ("WK_MANAGERTOKEN", MANAGER_TOKEN),
        ("WK_DEMO_ON", "true"),
    ]);
    run_demo_script(node, "client_api.js", CLIENT_API_STEPS);
}

#[test]
fn demo_page_room() {
    run_demo_script(Node::start(), "room.js", ROOM_STEPS);
}

#[test]
fn demo_page_messenger() {
    run_demo_script(Node::start(), "messenger.js", MESSENGER_STEPS);
}

#[test]
fn demo_page_first_visit() {
    run_demo_script(Node::start(), "first_visit.js", FIRST_VISIT_STEPS);
}

fn run_demo_script(mut node: Node, name: &str, steps: usize) {
    let mut command = script(name);
    command
        .env("JINDOU_API", format!("http://{}", node.api_address()))
        .env("JINDOU_DEMO", format!("http://{}", node.demo()))
        .env("JINDOU_WS", format!("ws://{}", node.ws()))
        .env("WK_MANAGERTOKEN", MANAGER_TOKEN)
        .env("JINDOU_FOLDER", node.dir());
    run_client(&mut node, &mut command, steps, SCRIPT_TIMEOUT);
}

#[test]
fn manager_administers_cluster() {
    run_manager_script("manager.js", MANAGER_STEPS);
}

/// One of three nodes is killed while the manager is open.
#[test]
fn manager_shows_cluster() {
    run_manager_script("manager_pages.js", MANAGER_PAGES_STEPS);
}

fn run_manager_script(name: &str, steps: usize) {
    let mut command = script(name);
    let permissions = "*:r,slotMigrate:w,channelChange:w,userChange:w,nodeChange:w,retention:w";
    let users = format!("guest:guest:[*:r] reader:reader:[*:r] op:op:[{permissions}]");
    let backups = tempfile::tempdir().unwrap();
    // With more shards, an exchange of leaders could revert the slot move before the page shows it.
    let environment = [
        ("WK_AUTH_USERS", users.as_str()),
        ("WK_SHARDS", "1"),
        ("WK_BACKUP_DESTINATION", backups.path().to_str().unwrap()),
        ("WK_BACKUP_ARCHIVEON", "false"),
    ];
    let nodes = Nodes::start(3, &environment);
    command
        .env("JINDOU_API", format!("http://{}", nodes.node(1).api_address()))
        .env("JINDOU_MANAGER", format!("http://{}", nodes.node(1).manager()))
        .env("JINDOU_BINARY", server_binary())
        .env("JINDOU_DYING", nodes.endpoints()[0].node.to_string())
        .env("JINDOU_FOLDER", nodes.node(1).dir());
    run_client(&mut nodes.node_mut(0), &mut command, steps, SCRIPT_TIMEOUT);
}

#[test]
fn manager_traces_messages() {
    let mut command = script("trace.js");
    let nodes = Nodes::start(3, &[("WK_AUTH_USERS", "guest:guest:[*:r] op:op:*")]);
    let addresses = [0, 1, 2].map(|index| format!("ws://{}", nodes.node(index).ws()));
    command
        .env("JINDOU_API", format!("http://{}", nodes.node(1).api_address()))
        .env("JINDOU_MANAGER", format!("http://{}", nodes.node(1).manager()))
        .env("JINDOU_WS", addresses.join(" "))
        .env("JINDOU_BINARY", server_binary())
        .env("JINDOU_FOLDER", nodes.node(1).dir());
    run_client(&mut nodes.node_mut(0), &mut command, TRACE_STEPS, SCRIPT_TIMEOUT);
}

#[test]
fn manager_administers_plugins() {
    let mut command = script("plugins.js");
    let environment = [
        ("WK_AUTH_USERS", "reader:reader:[*:r] admin:admin:*"),
        ("WK_PLUGIN_UPLOADON", "true"),
        ("WK_PLUGIN_SOCKETPATH", "p.sock"),
        ("WK_CLUSTER_SECRET", "hush"),
    ];
    let nodes = Nodes::start(2, &environment);
    let plugin = nodes.node(0).dir().join("test.wkp");
    fs::write(&plugin, plugin_upload::plugin_script(1 << 20)).unwrap();
    command
        .env("JINDOU_MANAGER", format!("http://{}", nodes.node(0).manager()))
        .env("JINDOU_PLUGIN", plugin)
        .env("JINDOU_FOLDER", nodes.node(0).dir());
    run_client(&mut nodes.node_mut(0), &mut command, PLUGIN_STEPS, SCRIPT_TIMEOUT);
}

/// The built assets are committed, so that building the server does not require Node.js.
#[test]
fn committed_assets_match_sources() {
    let dir = repository("api/web");
    let target = npm("pages", &dir, &["package.json", "package-lock.json", ".npmrc"]);
    for name in ["build.js", "build_client.js", "tsconfig.json"] {
        fs::copy(dir.join(name), target.join(name)).unwrap();
    }
    for name in ["src", "dist"] {
        copy_dir(&dir.join(name), &target.join(name));
    }
    run_checked(Command::new("npm").args(["run", "--silent", "check"]).current_dir(target));
}
