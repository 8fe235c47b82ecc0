//! Installs and runs test clients written in other languages.

use std::{
    env,
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::node::Node;

/// Resolves a path relative to the repository root.
pub fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap().join(path)
}

/// Finds a program on `PATH`, or among those that `./test.sh setup` has unpacked.
pub fn tool(name: &str) -> PathBuf {
    let (path, unpacked) =
        (env::var_os("PATH").unwrap(), crate::profile_dir().with_file_name("tools"));
    let more = ["/usr/sbin".into(), unpacked.join("usr/bin"), unpacked.join("usr/sbin")];
    let mut candidates = env::split_paths(&path).chain(more).map(|dir| dir.join(name));
    let found = candidates.find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("{name} is missing: run ./test.sh setup"))
}

/// Returns a dependency directory, running `install` unless it is cached for the same `inputs`.
/// Concurrent tests wait for the one that installs it.
pub fn installed(name: &str, inputs: &[&Path], install: impl FnOnce(&Path)) -> PathBuf {
    let lock = File::create(crate::scratch_dir().join(format!("{name}.lock"))).unwrap();
    lock.lock().unwrap();
    let dir = crate::scratch_dir().join(name);
    let stamp = dir.join("made-from");
    let expected: String = inputs.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
    if fs::read_to_string(&stamp).is_ok_and(|made| made == expected) {
        return dir;
    }
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir).unwrap();
    install(&dir);
    fs::write(stamp, expected).unwrap();
    dir
}

/// The interpreter of a virtual environment with these requirements.
pub fn python(name: &str, requirements: &str) -> PathBuf {
    let requirements = repository(requirements);
    let dir = installed(name, &[&requirements], |dir| {
        run_checked(Command::new("python3").args(["-m", "venv"]).arg(dir));
        let mut pip = Command::new(dir.join("bin/pip"));
        run_checked(pip.args(["install", "--quiet", "--no-input", "-r"]).arg(&requirements));
    });
    dir.join("bin/python")
}

/// Runs a command that must succeed.
pub fn run_checked(command: &mut Command) {
    let status = command.status().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    assert!(status.success(), "{command:?} ended with {status}");
}

/// Copies `files` to a cached directory and installs the npm packages in their lock file.
pub fn npm(name: &str, dir: &Path, files: &[&str]) -> PathBuf {
    let paths: Vec<_> = files.iter().map(|name| dir.join(name)).collect();
    let inputs: Vec<_> = paths.iter().map(AsRef::as_ref).collect();
    installed(name, &inputs, |target| {
        for (name, path) in files.iter().zip(&paths) {
            fs::copy(path, target.join(name)).unwrap();
        }
        run_checked(Command::new("npm").args(["ci", "--ignore-scripts"]).current_dir(target));
    })
}

/// A command that runs a script of `tests/sdk/js`, with the npm SDKs installed.
pub fn js_sdk_script(script: &str) -> Command {
    let files = [
        "package.json",
        "package-lock.json",
        ".npmrc",
        "easy.js",
        "editing.js",
        "main.js",
        "restore.js",
        "rooms.js",
        "story.js",
    ];
    let mut command = Command::new("node");
    command.arg(script).current_dir(npm("sdk-js", &repository("tests/sdk/js"), &files));
    command
}

/// Runs a client process, killing, restarting or restoring the node at its request. It must report
/// exactly `steps` steps (`tests/sdk/README.md`).
pub fn run_client(node: &mut Node, program: &mut Command, steps: usize, timeout: Duration) {
    let mut child = program.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut stdin, stdout) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || {
        for line in BufReader::new(stdout).lines() {
            let _ = sender.send(line.unwrap());
        }
    });
    let (end, mut reported) = (Instant::now() + timeout, Vec::new());
    let backups = node.dir().join("backups");
    // The channel disconnects when the process exits.
    loop {
        match lines.recv_timeout(end.saturating_duration_since(Instant::now())) {
            Ok(line) if line == "ask: kill" => node.kill(),
            Ok(line) if line == "ask: start" => {
                node.restart();
            }
            Ok(line) if line == "ask: backup" => {
                run_checked(node.command().args(["backup", "create", "--to"]).arg(&backups));
            }
            Ok(line) if line == "ask: restore" => {
                node.kill();
                node.wipe();
                run_checked(node.command().args(["restore", "--from"]).arg(&backups));
                node.restart();
                node.unpause_logins();
            }
            Ok(line) => {
                reported.push(line);
                continue;
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => break,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                // Unlike SIGKILL, this lets the client end the processes that it started.
                let _ = kill(Pid::from_raw(child.id().cast_signed()), Signal::SIGTERM);
                panic!("timed out after {timeout:?}; {reported:?}");
            }
        }
        stdin.write_all(b"done\n").unwrap();
    }
    let status = child.wait().unwrap();
    assert!(status.success() && reported.len() == steps, "{status}; {reported:?}");
}
