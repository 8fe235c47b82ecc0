//! A rolling upgrade of three nodes to the current build, its rollback, and the final upgrade, under
//! writes to small group channels and a large one, and with continuous backups. Also an upgrade of four
//! nodes of which one is dead.
//!
//! The nodes start on the current build by default. `JINDOU_FROM` selects the previous release, as a
//! commit or an absolute path: `JINDOU_FROM=75ee1c40`, `JINDOU_FROM=/usr/bin/jindou`.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use jindou_core::release::{CURRENT, PREVIOUS};
use jindou_testkit::{
    api::Api,
    chat_pairs::StopGuard,
    client::{Channel, Client, SUCCESS, Transport},
    cluster::TestCluster,
    copy_dir, eventually,
    external_clients::repository,
    node::{Endpoint, Node},
    server_binary,
};
use serde_json::{Value, json};

use crate::{
    FEW_GROUPS,
    acked::AckedMessages,
    backup::cli,
    large_group::LargeGroup,
    upgrade_hold::{HOLD, await_archived, await_raised, await_status, data_format, restored},
};

/// The channel prefix of each writer. Each uses a different node.
const WRITERS: [&str; 2] = ["a", "b"];

/// Builds the server at a commit, under cargo's target directory.
fn build(commit: &str) -> PathBuf {
    let root = repository("");
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("source-{commit}"));
    std::fs::create_dir_all(&dir).unwrap();
    let mut git = Command::new("git");
    git.args(["archive", commit]).current_dir(root).stdout(Stdio::piped());
    let mut archive = git.spawn().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-x").current_dir(&dir).stdin(archive.stdout.take().unwrap());
    assert!(tar.status().unwrap().success() && archive.wait().unwrap().success());
    let target = dir.join("target");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--release", "--bin", "jindou", "--target-dir"]).arg(&target);
    assert!(cargo.current_dir(&dir).status().unwrap().success());
    target.join("release/jindou")
}

/// The binary that the nodes start on.
fn earlier_binary() -> PathBuf {
    match std::env::var("JINDOU_FROM") {
        Ok(path) if path.starts_with('/') => PathBuf::from(path),
        Ok(commit) => build(&commit),
        Err(_) => server_binary(),
    }
}

/// Routes that change a message, and read the change.
const CHANGE_ROUTES: [&str; 3] =
    ["/message/revoke", "/channel/messageupdates", "/message/extra/sync"];

/// Sends messages to several Raft groups, and returns the requests that recall them.
fn prepare_recalls(node: &Node) -> Vec<Value> {
    let prepare = |number| {
        let peer = Channel::person(&format!("peer{number}"));
        let id = node.api().send("ann", &peer, "recalled", b"recalled");
        json!({"login_uid": "ann", "channel_id": peer.id, "channel_type": 1, "message_ids": [id]})
    };
    (0..6).map(prepare).collect()
}

fn assert_room_works(nodes: &[Node]) {
    let api = nodes[0].api();
    let room = api.room("show", json!({"backlog": 1}));
    api.post_with_retries("/message/send", &Api::message("host", &room, "hello", b"hello"));
    for (index, node) in nodes.iter().enumerate() {
        let mut viewer = Client::connect(node, &format!("viewer{index}"), Transport::Tcp);
        assert_eq!(viewer.join(&room, &json!({})), SUCCESS);
        assert_eq!(viewer.receive().payload, b"hello");
    }
}

fn check_client_api(nodes: &[Node]) {
    let body = json!({"channel_id": "peer0", "channel_type": 1});
    // The previous release serves `/sync` only once its own upgrade is finished.
    let has_sync = nodes.iter().all(|node| data_format(node) >= PREVIOUS.data_format);
    for api in nodes.iter().map(|node| node.user_api("ann", "any", 0)) {
        for path in ["/channel/messagesync", "/conversation/sync"] {
            eventually(path, || api.try_post_json(path, &body).ok());
        }
        if has_sync {
            let named = json!({"named_only": true, "chats": [body]});
            eventually("a sync of one chat", || api.try_post_json("/sync", &named).ok());
        }
    }
}

struct Load {
    written: [AckedMessages; 2],
    large: LargeGroup,
}

impl Load {
    /// Creates the channels and users, and writes the first messages.
    fn new(node: &Node) -> Self {
        let mut written = WRITERS.map(AckedMessages::with_prefix);
        for writer in &mut written {
            writer.write_without_retries(node, 24);
        }
        let large = LargeGroup::create(node);
        for uid in large.uids().chain(["ann", "viewer0", "viewer1", "viewer2"]) {
            node.api().post_with_retries("/user/token", &json!({"uid": uid, "token": "any"}));
        }
        Self { written, large }
    }

    fn print_counts(&self) {
        let Self { written, large } = self;
        println!("large group: {} messages, {} disconnects", large.count(), large.disconnects);
        let count: usize = written.iter().map(AckedMessages::count).sum();
        println!("{count} messages were acknowledged");
    }

    /// Writes through these nodes during an action.
    fn run<'a>(
        &mut self,
        endpoints: &[Endpoint],
        nodes: impl Iterator<Item = &'a Node>,
        action: impl FnOnce(),
    ) {
        let (Self { written, large }, is_done) = (self, &AtomicBool::new(false));
        thread::scope(|scope| {
            let _stop = StopGuard(is_done);
            for (writer, node) in written.iter_mut().zip(nodes) {
                scope.spawn(move || {
                    while !is_done.load(Ordering::Relaxed) {
                        writer.write_with_retries(node, 1);
                    }
                });
            }
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    large.round(endpoints);
                }
            });
            action();
        });
    }

    /// Stops, changes and starts one node while the others take writes.
    fn restart(&mut self, cluster: &mut TestCluster, index: usize, change: impl FnOnce(&mut Node)) {
        let endpoints = cluster.endpoints();
        cluster.await_replicas(index, 3);
        self.restart_among(cluster, endpoints, index, change);
        check_client_api(cluster);
    }

    fn restart_among(
        &mut self,
        running: &mut [Node],
        mut endpoints: Vec<Endpoint>,
        index: usize,
        change: impl FnOnce(&mut Node),
    ) {
        self.large.cycle(&endpoints);
        endpoints.remove(index);
        let (before, rest) = running.split_at_mut(index);
        let (node, after) = rest.split_first_mut().unwrap();
        self.run(&endpoints, before.iter().chain(after.iter()), || {
            let (status, _) = node.terminate();
            assert!(status.success(), "{status}");
            change(node);
            node.restart();
        });
    }

    fn roll(&mut self, cluster: &mut TestCluster, binary: &Path, is_held: bool) {
        println!("restarting on {}, held: {is_held}", binary.display());
        for index in 0..3 {
            self.restart(cluster, index, |node| {
                node.set_binary(binary);
                node.set(HOLD, &is_held.to_string());
            });
        }
    }

    fn check(&self, node: &Node) {
        self.written.iter().for_each(|writer| writer.check(node));
        self.large.check(node);
    }

    fn check_restore(&self, backups: &Path, binary: &Path) {
        await_archived(backups);
        let (mut node, output) = restored(backups, binary);
        assert!(output.status.success(), "{output:?}");
        node.restart();
        self.written.iter().for_each(|writer| writer.check(&node));
    }
}

fn back_up(node: &Node) {
    let output = cli(node, &["backup", "create"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn verify(cluster: &TestCluster) {
    let output = cluster.run_cli(0, &["cluster", "verify"]);
    assert!(output.status.success(), "{output:?}");
}

fn assert_not_restored(backups: &Path, binary: &Path, reason: &str) {
    let (_, output) = restored(backups, binary);
    let is_explained = String::from_utf8_lossy(&output.stderr).contains(reason);
    assert!(!output.status.success() && is_explained, "{output:?}");
}

/// The previous release can use neither the raised directory nor a copy from before. Leaves the
/// node stopped, with the current build and that copy.
fn assert_locked_out(node: &mut Node, earlier: &Path, copy: &Path) {
    node.set_binary(earlier);
    node.launch();
    assert!(!node.wait_exit().success() && node.log().contains("run the newer build"));
    node.roll_back_to(copy);
    node.launch();
    eventually("a rejection", || node.log().contains("too late for a rollback").then_some(()));
    node.kill();
    node.set_binary(&server_binary());
}

/// The previous release's own hold keeps a format that this build does not serve. The node exits
/// without harming its directory. Leaves it stopped, with the previous release.
fn assert_rejects_older_hold(node: &mut Node, earlier: &Path) {
    node.set_binary(&server_binary());
    node.launch();
    assert!(!node.wait_exit().success() && node.log().contains("without the hold on all nodes"));
    node.set_binary(earlier);
}

#[test]
fn rolling_upgrade_loses_nothing() {
    let earlier = earlier_binary();
    let backups = tempfile::tempdir().unwrap();
    let backups = backups.path();
    let settings = [(HOLD, "true"), ("WK_BACKUP_DESTINATION", backups.to_str().unwrap())];
    let mut cluster = TestCluster::prepare(3, &settings);
    for node in cluster.iter_mut() {
        node.set_binary(&earlier);
        node.enable_client_api("0");
    }
    cluster.bootstrap();
    let addresses = cluster.endpoints();
    let mut load = Load::new(&cluster[0]);
    let recalls = prepare_recalls(&cluster[0]);
    if earlier != server_binary() {
        load.restart(&mut cluster, 0, |node| assert_rejects_older_hold(node, &earlier));
        load.roll(&mut cluster, &earlier, false);
        await_raised(&cluster, PREVIOUS);
        back_up(&cluster[0]);
    }
    await_archived(backups);

    load.roll(&mut cluster, &server_binary(), true);
    await_status(&cluster[0], "are off; nodes with cluster.upgradeHold: 1, 2, 3");
    // The previous release also has to open a directory and a backup that this build has created.
    load.restart(&mut cluster, 2, Node::wipe);
    cluster.await_replicas(0, 3);
    back_up(&cluster[0]);
    load.check_restore(backups, &earlier);
    assert!(cluster.iter().all(|node| data_format(node) == PREVIOUS.data_format));

    // A node that is rolled back holds an older format, which must not count as a late hold.
    load.restart(&mut cluster, 0, |node| node.set_binary(&earlier));
    await_status(&cluster[1], "are off; nodes with cluster.upgradeHold: 1, 2, 3");
    for index in [1, 2] {
        load.restart(&mut cluster, index, |node| node.set_binary(&earlier));
    }
    cluster.await_replicas(0, 3);
    cluster.iter().for_each(|node| load.check(node));
    verify(&cluster);
    back_up(&cluster[0]);
    load.check_restore(backups, &earlier);

    let copy = cluster[2].dir().join("copy");
    load.restart(&mut cluster, 2, |node| copy_dir(&node.data(), &copy));
    load.roll(&mut cluster, &server_binary(), false);
    load.run(&addresses, cluster.iter(), || await_raised(&cluster, CURRENT));
    load.check_restore(backups, &server_binary());
    if earlier != server_binary() {
        // First only the archive has the new format, and then a backup too.
        assert_not_restored(backups, &earlier, "the backup has record format");
        back_up(&cluster[0]);
        assert_not_restored(backups, &earlier, "the backup has record format");
        load.restart(&mut cluster, 2, |node| assert_locked_out(node, &earlier, &copy));
    }
    cluster.await_replicas(0, 3);
    load.large.cycle(&addresses);
    load.print_counts();
    for node in cluster.iter() {
        load.check(node);
        assert_eq!(node.api().content_epoch(), 0);
    }
    for (body, node) in recalls.iter().zip(cluster.iter().cycle()) {
        let payload = || {
            let peer = Channel::person(body["channel_id"].as_str().unwrap());
            node.api().history("ann", &peer).remove(0).payload
        };
        assert_eq!(payload(), b"recalled");
        CHANGE_ROUTES.iter().for_each(|path| node.api().post_with_retries(path, body));
        assert_eq!(payload(), br#"{"type":1006,"content":""}"#);
    }
    assert_room_works(&cluster);
    verify(&cluster);
}

/// Waits as the manual says before each restart. A healed node does not count.
fn await_safe_to_stop(cluster: &TestCluster, index: usize) {
    let output = cluster.run_cli(index, &["cluster", "wait", "--stable", "1", "--timeout", "120"]);
    assert!(output.status.success(), "{output:?}");
}

/// The dead node may return on the previous release, so the formats stay until it is removed.
#[test]
fn upgrade_with_a_dead_node_loses_nothing() {
    const DEAD: usize = 3;
    let earlier = earlier_binary();
    let mut cluster =
        TestCluster::prepare(4, &[FEW_GROUPS, &[("WK_CLUSTER_HEALAFTER", "5s")]].concat());
    for node in cluster.iter_mut() {
        node.set_binary(&earlier);
        // The current build stands in for the previous release by keeping that release's formats.
        node.set(HOLD, &(earlier == server_binary()).to_string());
    }
    cluster.bootstrap();
    let mut load = Load::new(&cluster[0]);
    let everyone = cluster.endpoints();
    let survivors = &everyone[..DEAD];
    load.large.cycle(&everyone);

    cluster[DEAD].kill();
    eventually("node 4 to be offline", || {
        (cluster.info(0)["nodes"][DEAD]["online"] != true).then_some(())
    });
    for index in 0..DEAD {
        await_safe_to_stop(&cluster, index);
        load.restart_among(&mut cluster[..DEAD], survivors.to_vec(), index, |node| {
            node.set_binary(&server_binary());
            node.set(HOLD, "false");
        });
    }
    await_status(&cluster[0], "the upgrade waits for offline node 4");
    assert!(cluster.iter().all(|node| data_format(node) == PREVIOUS.data_format));

    // It returns unchanged, and gets its replicas back from upgraded leaders.
    let (upgraded, dead) = cluster.split_at_mut(DEAD);
    load.run(survivors, upgraded.iter(), || _ = dead[0].restart());
    cluster.await_balance();
    load.large.cycle(&everyone);
    load.check(&cluster[DEAD]);
    verify(&cluster);

    cluster[DEAD].kill();
    await_status(&cluster[0], "the upgrade waits for offline node 4");
    await_safe_to_stop(&cluster, 0);
    load.run(survivors, cluster[..DEAD].iter(), || {
        let output = cluster.run_cli(0, &["cluster", "remove", "4"]);
        assert!(output.status.success(), "{output:?}");
        await_raised(&cluster[..DEAD], CURRENT);
    });
    load.large.cycle(survivors);
    load.print_counts();
    cluster[..DEAD].iter().for_each(|node| load.check(node));
    verify(&cluster);
}
