//! Runs checks as shell scripts, and stores their passes by commit and script.

use std::{
    collections::BTreeSet,
    env,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};

use super::{
    options::{Options, hash},
    report::{Outcome, Report, Row},
};

/// The exit status with which a script reports that this machine cannot run it.
const UNAVAILABLE_STATUS: i32 = 77;
/// Several times as long as the slowest check takes on two cores.
const TIMEOUT: Duration = Duration::from_secs(8 * 3600);

/// The name of a tool or privilege, and a script that succeeds if it is present.
pub(super) type Requirement = (&'static str, &'static str);

pub(super) struct Check {
    pub(super) name: &'static str,
    pub(super) requirements: Vec<Requirement>,
    /// Runs in the repository root and stops at the first error. `$TARGET` is Cargo's target
    /// directory, and `$ARTIFACTS` is shared by the checks of one commit.
    pub(super) script: String,
    /// Extracts the key figure from the output. Without one, the check did not run and fails.
    pub(super) figure: fn(&str) -> Option<String>,
    pub(super) timeout: Duration,
    pub(super) is_resumable: bool,
    /// The script differs from that of a full release check.
    pub(super) is_reduced: bool,
}

impl Check {
    pub(super) fn new(
        name: &'static str,
        script: String,
        figure: fn(&str) -> Option<String>,
    ) -> Self {
        Self {
            name,
            requirements: Vec::new(),
            script,
            figure,
            timeout: TIMEOUT,
            is_resumable: true,
            is_reduced: false,
        }
    }

    fn uses_artifacts(&self) -> bool {
        self.script.contains("$ARTIFACTS")
    }
}

/// The state of the work tree.
#[derive(PartialEq)]
struct Tree {
    commit: String,
    is_dirty: bool,
}

impl Tree {
    fn read(root: &Path) -> Result<Self> {
        let git = |args: &[&str]| {
            let output = Command::new("git").args(args).current_dir(root).output();
            let output = output.context("failed to run git")?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
        };
        Ok(Self {
            commit: git(&["rev-parse", "HEAD"])?,
            is_dirty: !git(&["status", "--porcelain", "--untracked-files=normal"])?.is_empty(),
        })
    }
}

pub(super) struct Runner {
    root: PathBuf,
    target: PathBuf,
    tree: Tree,
    /// Holds the logs, passes and artifacts of this commit.
    directory: PathBuf,
}

impl Runner {
    pub(super) fn new(root: &Path, target: &Path) -> Result<Self> {
        let tree = Tree::read(root)?;
        let name = if tree.is_dirty { "uncommitted" } else { &tree.commit };
        let directory = target.join("release-check").join(name.get(..12).unwrap_or(name));
        if tree.is_dirty {
            ignore_missing(fs::remove_dir_all(&directory))?;
        }
        fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
        Ok(Self { root: root.to_owned(), target: target.to_owned(), tree, directory })
    }

    pub(super) fn commit(&self) -> &str {
        &self.tree.commit
    }

    fn artifacts(&self) -> PathBuf {
        self.directory.join("artifacts")
    }

    /// Runs the selected checks in order. A failure does not stop the others.
    pub(super) fn run(&self, checks: &[Check], options: &Options) -> Result<Report> {
        let (selected, omitted): (Vec<&Check>, Vec<&Check>) = checks.iter().partition(|check| {
            options.names.is_empty() || options.names.iter().any(|name| name == check.name)
        });
        // Reported first, so that a missing tool is not discovered hours later.
        let missing: Vec<_> = selected.iter().map(|check| self.missing(check)).collect();
        if options.repeats_passes && selected.iter().any(|check| check.uses_artifacts()) {
            ignore_missing(fs::remove_dir_all(self.artifacts()))?;
        }
        let mut rows = Vec::new();
        for (check, missing) in selected.into_iter().zip(missing) {
            rows.push(self.row(check, missing, options.repeats_passes)?);
        }
        Ok(Report {
            commit: self.tree.commit.clone(),
            is_dirty: self.tree.is_dirty,
            rows,
            omitted: omitted.iter().map(|check| check.name).collect(),
        })
    }

    /// Names the requirements that this machine lacks.
    fn missing(&self, check: &Check) -> Option<String> {
        let is_missing = |(_, probe): &&Requirement| {
            !self.shell(probe, TIMEOUT).output().is_ok_and(|output| output.status.success())
        };
        let names: BTreeSet<_> =
            check.requirements.iter().filter(is_missing).map(|r| r.0).collect();
        let names = Vec::from_iter(names);
        let reason = (!names.is_empty()).then(|| format!("needs {}", names.join(", ")));
        reason.inspect(|reason| eprintln!("{}: {reason}", check.name))
    }

    /// Reuses a stored pass, or runs the check.
    fn row(&self, check: &Check, missing: Option<String>, repeats_passes: bool) -> Result<Row> {
        let name = format!("{}-{:016x}", check.name, hash(&check.script));
        let log = self.directory.join(&name).with_extension("log");
        // Deleting the artifacts revokes the passes of the checks that tested them.
        let passes = if check.uses_artifacts() { self.artifacts() } else { self.directory.clone() };
        let pass = passes.join(name).with_extension("pass");
        let shown = log.strip_prefix(&self.root).unwrap_or(&log).display().to_string();
        let row = |outcome, seconds, detail, log| Row {
            name: check.name,
            outcome,
            is_reduced: check.is_reduced,
            seconds,
            detail,
            log,
        };
        if !repeats_passes && let Some((seconds, figure)) = read_pass(&pass) {
            return Ok(row(Outcome::PassedEarlier, seconds, figure, shown));
        }
        if let Some(reason) = missing {
            return Ok(row(Outcome::Unavailable, 0, reason, String::new()));
        }
        ignore_missing(fs::remove_file(&pass))?;
        eprintln!("{}: running; output in {shown}", check.name);
        let start = Instant::now();
        let (outcome, detail) = self.execute(check, &log)?;
        let seconds = start.elapsed().as_secs();
        if outcome == Outcome::Passed && check.is_resumable && !self.tree.is_dirty {
            fs::write(&pass, format!("{seconds} {detail}\n"))?;
        }
        let row = row(outcome, seconds, detail, shown);
        eprintln!("{}: {}; {}", check.name, row.result(), row.detail);
        Ok(row)
    }

    /// Returns the outcome, with the key figure or the reason.
    fn execute(&self, check: &Check, log: &Path) -> Result<(Outcome, String)> {
        let artifacts = self.artifacts();
        fs::create_dir_all(&artifacts)?;
        let has_changed = || Ok::<_, anyhow::Error>(Tree::read(&self.root)? != self.tree);
        let changed = (Outcome::Failed, "the work tree changed during the run".to_owned());
        let file = File::create(log)?;
        if has_changed()? {
            return Ok(changed);
        }
        let mut shell = self.shell(&format!("set -x\n{}", check.script), check.timeout);
        shell.env("TARGET", &self.target).env("ARTIFACTS", &artifacts);
        let start = Instant::now();
        let status = shell.stdout(file.try_clone()?).stderr(file).status();
        let status = status.context("failed to run setpriv")?;
        if has_changed()? {
            fs::remove_dir_all(&artifacts)?;
            return Ok(changed);
        }

        let text = fs::read(log)?;
        let text = String::from_utf8_lossy(&text);
        // The shell's trace of a command is no evidence of its result.
        let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with("+ ")).collect();
        Ok(if status.code() == Some(UNAVAILABLE_STATUS) {
            (Outcome::Unavailable, lines.last().copied().unwrap_or_default().to_owned())
        } else if !status.success() && start.elapsed() >= check.timeout {
            (Outcome::Failed, format!("timed out after {:?}", check.timeout))
        } else if !status.success() {
            (Outcome::Failed, status.to_string())
        } else if let Some(figure) = (check.figure)(&lines.join("\n")) {
            (Outcome::Passed, figure)
        } else {
            (Outcome::Failed, "exited with 0 without reporting a result".to_owned())
        })
    }

    fn shell(&self, script: &str, timeout: Duration) -> Command {
        // `timeout` signals a process group of its own, which Ctrl-C does not reach. The
        // parent-death signal stops that group when this process exits.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "TERM", "timeout", "--kill-after=60"]);
        command.arg(timeout.as_secs_f64().to_string());
        command.args(["bash", "-euo", "pipefail", "-c", script]);
        command.current_dir(&self.root).stdin(Stdio::null());
        for (name, _) in env::vars_os().filter(|(name, _)| is_withheld(&name.to_string_lossy())) {
            command.env_remove(name);
        }
        command
    }
}

/// Whether scripts must not inherit a variable. Test and server settings would change a check
/// unnoticed, and the variables that `cargo run` sets make Cargo rebuild dependencies.
pub(super) fn is_withheld(name: &str) -> bool {
    let prefixes = ["JINDOU_", "WK_", "PYTHONOPTIMIZE", "CARGO_PKG_", "CARGO_MANIFEST_"];
    name != "JINDOU_COMMIT" && prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// The duration in seconds and the key figure of a stored pass.
fn read_pass(path: &Path) -> Option<(u64, String)> {
    let text = fs::read_to_string(path).ok()?;
    let (seconds, figure) = text.strip_suffix('\n')?.split_once(' ')?;
    Some((seconds.parse().ok()?, figure.to_owned()))
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
