//! The command line and logging: daemon mode, signals, systemd, log files and a blocked stdout.

use std::{
    fs::{self, File},
    io,
    os::unix::{
        fs::MetadataExt as _,
        net::{UnixDatagram, UnixStream},
    },
    path::PathBuf,
    process::{Command, Output, Stdio},
};

use jindou_testkit::{
    TEST_TIMEOUT,
    client::{Channel, Client, Transport},
    eventually, http,
    node::Node,
    server_binary,
    socket::retry_interrupted,
};
use nix::{
    fcntl::OFlag,
    pty::{grantpt, posix_openpt, ptsname_r, unlockpt},
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

/// A node started with `-d`. It is not a child of the test process.
struct Detached(Node);

impl Detached {
    fn run(&self, args: &[&str]) -> Output {
        let mut command = self.0.command();
        command.args(args).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.output().unwrap()
    }

    fn pid_file(&self) -> PathBuf {
        self.0.dir().join("wukongim.pid")
    }
}

impl Drop for Detached {
    fn drop(&mut self) {
        let pid = fs::read_to_string(self.pid_file()).ok().and_then(|text| text.parse().ok());
        if let Some(pid) = pid {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

fn log(node: &Node, name: &str) -> String {
    fs::read_to_string(node.data().join("logs").join(name)).unwrap()
}

/// Waits until readiness has been logged `count` times. `/health` may succeed earlier.
fn wait_accepting(node: &Node, count: usize) {
    eventually("a line of focus.log", || {
        (log(node, "focus.log").matches("accepting clients").count() == count).then_some(())
    });
}

#[test]
fn daemon_is_ready_on_return_and_stops() {
    let node = Detached(Node::prepare(&[]));
    let none = node.run(&["stop"]);
    assert!(!none.status.success() && text(&none.stderr).contains("no node was started with -d"));
    for _ in 0..2 {
        let started = node.run(&["-d", "--mode", "release"]);
        assert!(started.status.success(), "{started:?}");
        // No retry: the node must already be serving.
        node.0.api().get("/health");
        let pid = fs::read_to_string(node.pid_file()).unwrap();
        assert!(text(&started.stdout).contains(&pid), "{started:?} of {pid}");
        for hint in ["/chatdemo/", "manager login"] {
            assert!(text(&started.stdout).contains(hint), "{started:?}");
        }
        for warning in ["insecure settings in use", node.0.data().join("logs").to_str().unwrap()] {
            assert!(text(&started.stderr).contains(warning), "{started:?}");
        }
        let session = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let session = session.rsplit_once(')').unwrap().1.split_whitespace().nth(3).unwrap();
        assert_eq!(session, pid, "the daemon must lead its own session");

        let second = node.run(&["--daemon=true"]);
        assert!(!second.status.success(), "{second:?}");
        assert!(text(&second.stderr).contains("wukongim.pid is locked"), "{second:?}");

        let stopped = node.run(&["stop"]);
        assert!(stopped.status.success(), "{stopped:?}");
        assert!(!node.0.is_healthy() && !node.pid_file().exists());
        assert!(log(&node.0, "focus.log").lines().last().unwrap().contains("stopped"));
    }
    assert_eq!(node.0.log(), "", "a daemon must not write to stdout");
}

#[test]
fn commands_succeed_with_closed_output() {
    let node = Detached(Node::prepare(&[]));
    for args in [&["config"][..], &["config", "--example"], &["-d"], &["stop"]] {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let mut command = node.0.command();
        command.args(args).stdout(writer.try_clone().unwrap()).stderr(writer);
        let status = command.status().unwrap();
        assert!(status.success(), "{args:?}: {status}");
    }
}

#[test]
fn daemon_reports_startup_error() {
    let node = Detached(Node::prepare(&[("WK_CLUSTER_NODEID", "1024")]));
    let started = node.run(&["-d"]);
    assert!(!started.status.success());
    assert!(text(&started.stderr).contains("must be a number from 1 to 1023"), "{started:?}");
    assert!(!node.pid_file().exists());
}

#[test]
fn daemon_generates_no_token_that_it_cannot_show() {
    let mut node = Detached(Node::start());
    assert!(node.0.terminate().0.success());
    node.0.set("WK_PROFILE", "closed");
    node.0.set("WK_CLIENTTLS", "gateway");
    let started = node.run(&["-d"]);
    assert!(!started.status.success(), "{started:?}");
    assert!(text(&started.stderr).contains("start once without -d"), "{started:?}");

    node.0.restart();
    eventually("the token", || node.0.log().contains("Generated a manager token").then_some(()));
    assert!(node.0.terminate().0.success());
    let started = node.run(&["-d"]);
    assert!(started.status.success(), "{started:?}");
}

#[test]
fn stale_pid_file_signals_no_process() {
    let node = Detached(Node::prepare(&[]));
    fs::write(node.pid_file(), std::process::id().to_string()).unwrap();
    let stopped = node.run(&["stop"]);
    // Before any assertion: dropping `node` kills the process that the file names.
    fs::remove_file(node.pid_file()).unwrap();
    assert!(!stopped.status.success());
    assert!(text(&stopped.stderr).contains("is stale"), "{stopped:?}");
}

#[test]
fn config_fails_for_an_ignored_value() {
    for (value, status) in [("1 hour", 0), ("1 howr", 1)] {
        let node = Node::prepare(&[("WK_CONNIDLETIME", value)]);
        let mut command = node.command();
        command.arg("config").stdout(Stdio::piped()).stderr(Stdio::piped());
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(status), "{output:?}");
        assert!(text(&output.stdout).contains("connIdleTime"), "{output:?}");
        assert_eq!(text(&output.stderr).contains("error: connIdleTime"), status == 1);
    }
}

#[test]
fn config_fails_for_a_seed_that_prevents_startup() {
    let node = Node::prepare(&[("WK_CLUSTER_SEED", "1001@127.0.0.1:1")]);
    let mut command = node.command();
    let output = command.arg("config").stderr(Stdio::piped()).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(text(&output.stderr).contains("refers to this node itself"), "{output:?}");
}

/// Starts the node through `env` with this option.
fn launch_by_env(node: &mut Node, option: &str) {
    let mut env = Command::new("env");
    env.arg(option).arg(server_binary());
    node.launch_via(env);
    node.wait_ready();
}

/// PID 1 of a container ignores signals for which it has no handler.
#[test]
fn signal_handlers_precede_config_loading() {
    let mut node = Node::prepare(&[]);
    let config = node.dir().join("wk.yaml");
    nix::unistd::mkfifo(&config, nix::sys::stat::Mode::S_IRWXU).unwrap();
    node.launch_with(|command| {
        command.arg("--config").arg(&config);
    });
    let status = format!("/proc/{}/status", node.pid());
    eventually("a handler of SIGTERM", || {
        let status = fs::read_to_string(&status).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        let caught = u64::from_str_radix(caught.trim(), 16).unwrap();
        (caught >> (Signal::SIGTERM as i32 - 1) & 1 == 1).then_some(())
    });
    let (status, _) = node.terminate();
    assert!(status.success(), "{status}");
}

/// `systemctl reload` and logrotate send SIGHUP.
#[test]
fn sighup_without_terminal_keeps_running() {
    let mut node = Node::prepare(&[]);
    let mut setsid = Command::new("setsid");
    setsid.args(["env", "--default-signal=HUP"]).arg(server_binary());
    node.launch_via(setsid);
    node.wait_ready();
    node.signal(Signal::SIGHUP);
    // Signals are handled in order.
    node.terminate();
    let log = log(&node, "focus.log");
    assert!(
        log.contains("nothing to reload") && log.contains("received signal; draining"),
        "{log}"
    );
}

#[test]
fn terminal_hangup_drains_node() {
    let terminal = posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let mut node = Node::prepare(&[]);
    let mut shell = Command::new("sh");
    let script = r#"exec setsid --ctty env --default-signal=HUP "$0" <"$1""#;
    shell.args(["-c", script]).arg(server_binary()).arg(ptsname_r(&terminal).unwrap());
    node.launch_via(shell);
    node.wait_ready();
    drop(terminal);
    let status = node.wait_exit();
    assert!(status.success(), "{status}");
    assert!(log(&node, "focus.log").lines().last().unwrap().contains("stopped"));
}

/// `nohup jindou`.
#[test]
fn ignored_sighup_stays_ignored() {
    let mut node = Node::prepare(&[]);
    launch_by_env(&mut node, "--ignore-signal=HUP");
    node.signal(Signal::SIGHUP);
    // Signals are handled in order.
    node.terminate();
    assert_eq!(log(&node, "focus.log").matches("draining").count(), 1);
}

/// `Type=notify` and the status line of `systemctl status`.
#[test]
fn notifies_systemd() {
    let mut node = Node::prepare(&[]);
    let path = node.dir().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    node.set("NOTIFY_SOCKET", path.to_str().unwrap());
    node.launch();
    let recv = || {
        let mut values = [0; 1024];
        let size = retry_interrupted(|| socket.recv(&mut values)).unwrap();
        text(&values[..size]).to_owned()
    };
    let mut first = [recv(), recv()];
    first.sort();
    assert_eq!(first, ["READY=1\nSTATUS=node started", "STATUS=accepting clients"]);
    node.terminate();
    assert_eq!(recv(), "STOPPING=1\nSTATUS=draining");
}

/// `journalctl -p warning`.
#[test]
fn journal_lines_have_priority() {
    let mut node = Node::prepare(&[]);
    let out = File::create(node.dir().join("out.log")).unwrap().metadata().unwrap();
    node.set("JOURNAL_STREAM", &format!("{}:{}", out.dev(), out.ino()));
    node.launch();
    node.wait_ready();
    node.terminate();
    let log = node.log();
    for (front, level) in [("<4>", "warn"), ("<6>", "info")] {
        let start = format!(r#"{front}{{"level":"{level}""#);
        let named = log.matches(&format!(r#"{{"level":"{level}""#)).count();
        assert!(named > 0 && log.matches(&start).count() == named, "{start}: {log}");
    }
    node.set("WK_CLUSTER_NODEID", "7");
    node.launch();
    assert!(!node.wait_exit().success());
    assert!(node.log().lines().last().unwrap().starts_with("<3>jindou: "), "{}", node.log());
}

#[test]
fn each_severity_has_json_log_file() {
    let mut node = Node::prepare(&[("WK_MODEE", "bench"), ("WK_LOGGER_LEVEL", "4")]);
    node.launch_with(|command| {
        command.args(["--noStdout=true", "--config", "none.yaml", "-i"]);
    });
    node.wait_ready();
    wait_accepting(&node, 1);
    node.terminate();
    for name in ["info.log", "warn.log", "error.log", "panic.log", "focus.log"] {
        for line in log(&node, name).lines() {
            let line: Value = serde_json::from_str(line).unwrap();
            assert!(line["msg"].as_str().unwrap().starts_with('【'), "{line}");
            let level = if name == "focus.log" { "info.log" } else { name };
            assert_eq!(line["level"], level.strip_suffix(".log").unwrap());
        }
    }
    assert_eq!(log(&node, "error.log"), "", "a clean stop must not log errors");
    let warnings = log(&node, "warn.log");
    assert!(!warnings.contains("none.yaml"), "it may be missing: {warnings}");
    for expected in ["WK_MODEE is ignored, did you mean WK_MODE?", "tokenAuthOn is false"] {
        assert!(warnings.contains(expected), "{expected}: {warnings}");
    }
    assert_eq!(
        log(&node, "info.log"),
        log(&node, "focus.log"),
        "the log level must filter all other lines"
    );
    assert_eq!(node.log(), "", "--noStdout");

    node.set("WK_LOGGER_LEVEL", "2");
    node.set("WK_LOGGER_LINENUM", "true");
    node.restart();
    wait_accepting(&node, 2);
    node.terminate();
    let info = log(&node, "info.log");
    assert!(info.contains("accepting clients") && info.contains("\"linenum\":\"src/node/"));
    assert!(node.log().contains("accepting clients"));
}

/// If a stopped terminal or hung log driver blocks stdout, lines are dropped and counted while the
/// node keeps serving.
#[test]
fn blocked_stdout_does_not_stall_node() {
    const LINES: usize = 12_000;
    let mut node = Node::prepare(&[("WK_LOGGER_LEVEL", "1")]);
    let (unread, stdout) = UnixStream::pair().unwrap();
    node.launch_with(|command| {
        command.stdout(std::os::fd::OwnedFd::from(stdout));
    });
    node.wait_ready();
    // Each bad request is a line at level debug.
    for _ in 0..LINES {
        let refused = http::exchange(TEST_TIMEOUT, &node.api_address(), b"\x01\r\n\r\n").unwrap();
        assert_eq!(refused.status, 400);
    }
    let metrics = http::request(&node.manager(), "GET", "/metrics", b"").unwrap();
    let metrics = String::from_utf8(metrics.body).unwrap();
    let count =
        metrics.lines().find_map(|line| line.strip_prefix("jindou_log_lines_dropped_total "));
    assert!(count.unwrap().parse::<f64>().unwrap() > 0.0);
    let kept =
        log(&node, "info.log").lines().filter(|l| l.contains("http connection closed")).count();
    assert!(kept > LINES / 2, "log files must keep lines dropped from stdout: {kept}");
    drop(unread);
    let (status, _) = node.terminate();
    assert!(status.success(), "{status}");
}

#[test]
fn trace_log_records_steps_without_payload() {
    let mut node = Node::start_with(&[("WK_LOGGER_TRACEON", "true")]);
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let mut bob = Client::connect(&node, "bob", Transport::Tcp);
    let ack = ann.deliver(&Channel::person("bob"), "no-1", b"private business");
    bob.receive();
    // The PONG confirms that the earlier RECVACK was processed.
    bob.ping();
    node.terminate();
    let trace = log(&node, "trace.log");
    let steps: Vec<Value> = trace.lines().map(|l| serde_json::from_str(l).unwrap()).collect();
    let values = |field: &str| steps.iter().map(|step| step[field].clone()).collect::<Vec<_>>();
    assert_eq!(values("action"), ["onSend", "persist", "pushOnline", "recvack"]);
    assert_eq!(values("uid"), ["ann", "ann", "bob", "bob"]);
    for step in &steps {
        assert_eq!((&step["trace"], &step["no"]), (&Value::from(1), &Value::from("no-1")));
        assert_eq!(step["messageId"], ack.id);
    }
    assert!(!trace.contains("business"));
    assert!(!log(&node, "info.log").contains("no-1"));
}
