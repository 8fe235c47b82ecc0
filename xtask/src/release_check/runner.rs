//! Runs steps as shell scripts, and stores their results in `.release-check/COMMIT/STEP-KEY`.
//!
//! `COMMIT` is the last commit that changed the step's [`Sources`]. `KEY` is a hash of the script and
//! of the passes of the step's inputs. Each pass is unique, so repeating a build invalidates every
//! result that was obtained with the earlier one.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, Result, ensure};

use super::{
    options::{Options, hash},
    report::{Outcome, Report, Row},
};

/// The exit status with which a script reports that this machine cannot run it.
const UNAVAILABLE_STATUS: i32 = 77;
/// With the minute between SIGTERM and SIGKILL, no step but a longer soak exceeds an hour.
const TIMEOUT: Duration = Duration::from_secs(59 * 60);
/// Git pathspecs for everything but documentation.
const CODE: &[&str] = &[":!docs", ":!*.md", ":!*.md.in"];
/// The same without the directories on which the server does not depend.
const SERVER: &[&str] = &[":!docs", ":!*.md", ":!*.md.in", ":!sim", ":!xtask"];

/// The files whose change invalidates a step's result.
#[derive(Clone, Copy)]
pub(super) enum Sources {
    All,
    /// All but documentation.
    Code,
    /// The code without the simulator and this tool. Only for builds of the server.
    Server,
}

/// The name of a tool or privilege, and a script that succeeds if it is present.
pub(super) type Requirement = (&'static str, &'static str);

pub(super) struct Step {
    pub(super) name: String,
    pub(super) requirements: Vec<Requirement>,
    /// Earlier steps that must have passed. The script finds the files of `a-b` in `$A_B`.
    pub(super) inputs: Vec<&'static str>,
    /// Runs in the repository root and stops at the first error. `$TARGET` is Cargo's target
    /// directory, and `$OUT` is an empty directory for the files that the step keeps.
    pub(super) script: String,
    /// Extracts the key figure from the output. Without one, the step did not run and fails.
    pub(super) figure: fn(&str) -> Option<String>,
    pub(super) timeout: Duration,
    pub(super) is_resumable: bool,
    pub(super) sources: Sources,
    /// The script or an input differs from that of a full release check.
    pub(super) is_reduced: bool,
}

impl Step {
    pub(super) fn new(name: &str, script: &str, figure: fn(&str) -> Option<String>) -> Self {
        Self {
            name: name.to_owned(),
            requirements: Vec::new(),
            inputs: Vec::new(),
            script: script.to_owned(),
            figure,
            timeout: TIMEOUT,
            is_resumable: true,
            sources: Sources::Code,
            is_reduced: false,
        }
    }

    pub(super) fn needs(mut self, inputs: &[&'static str], requirements: &[Requirement]) -> Self {
        self.inputs.extend(inputs);
        self.requirements.extend(requirements);
        self
    }

    fn matches(&self, name: &str) -> bool {
        self.name == name || self.name.split('-').next() == Some(name)
    }
}

/// The state of some paths of the work tree, or of all if there are none.
#[derive(PartialEq)]
struct Tree {
    paths: &'static [&'static str],
    /// The last commit that changed them.
    commit: String,
    is_dirty: bool,
}

impl Tree {
    fn read(root: &Path, paths: &'static [&'static str]) -> Result<Self> {
        let git = |args: &[&str]| {
            let output = Command::new("git").args(args).args(paths).current_dir(root).output();
            let output = output.context("failed to run git")?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
        };
        Ok(Self {
            paths,
            commit: git(&["rev-list", "-1", "HEAD", "--"])?,
            is_dirty: !git(&["status", "--porcelain", "--untracked-files=normal", "--"])?
                .is_empty(),
        })
    }
}

pub(super) struct Runner {
    root: PathBuf,
    target: PathBuf,
    head: Tree,
    code: Tree,
    server: Tree,
    /// The directory and the pass of each step that has passed.
    passed: BTreeMap<String, (PathBuf, String)>,
}

impl Runner {
    pub(super) fn new(root: &Path, target: &Path) -> Result<Self> {
        let (head, code) = (Tree::read(root, &[])?, Tree::read(root, CODE)?);
        let server = Tree::read(root, SERVER)?;
        Ok(Self {
            root: root.into(),
            target: target.into(),
            head,
            code,
            server,
            passed: BTreeMap::new(),
        })
    }

    pub(super) fn code_commit(&self) -> &str {
        &self.code.commit
    }

    /// Runs the selected steps and their inputs in order. A failure stops only its dependants.
    pub(super) fn run(mut self, steps: &[Step], options: &Options) -> Result<Report> {
        let Options { names, repeats_passes, .. } = options;
        for name in names {
            ensure!(
                steps.iter().any(|step| step.matches(name)),
                "no step {name} with these options"
            );
        }
        if self.head.is_dirty {
            ignore_missing(fs::remove_dir_all(self.directory(&self.head)))?;
        }
        let (mut selected, mut inputs) = (Vec::new(), Vec::new());
        for step in steps.iter().rev() {
            let is_named = names.is_empty() || names.iter().any(|name| step.matches(name));
            if is_named || inputs.contains(&step.name.as_str()) {
                inputs.extend(&step.inputs);
                // Reported first, so that a missing tool is not discovered hours later.
                selected.push((step, self.missing(step), is_named && *repeats_passes));
            }
        }
        let mut rows = Vec::new();
        for (step, missing, repeats) in selected.into_iter().rev() {
            rows.push(self.row(step, missing, repeats)?);
        }
        let Tree { commit, is_dirty, .. } = self.head;
        Ok(Report { commit, is_dirty, omitted: steps.len() - rows.len(), rows })
    }

    fn directory(&self, tree: &Tree) -> PathBuf {
        let name = if tree.is_dirty { "uncommitted" } else { &tree.commit };
        self.root.join(".release-check").join(name.get(..12).unwrap_or(name))
    }

    /// Names the requirements that this machine lacks.
    fn missing(&self, step: &Step) -> Option<String> {
        let is_missing = |(_, probe): &&Requirement| {
            !self.shell(probe, TIMEOUT).output().is_ok_and(|output| output.status.success())
        };
        let names: BTreeSet<_> = step.requirements.iter().filter(is_missing).map(|r| r.0).collect();
        let names = Vec::from_iter(names);
        let reason = (!names.is_empty()).then(|| format!("needs {}", names.join(", ")));
        reason.inspect(|reason| eprintln!("{}: {reason}", step.name))
    }

    /// Reuses a stored pass, or runs the step.
    fn row(&mut self, step: &Step, missing: Option<String>, repeats: bool) -> Result<Row> {
        let row = |outcome, seconds, detail, log| {
            let (name, is_reduced) = (step.name.clone(), step.is_reduced);
            Row { name, outcome, is_reduced, seconds, detail, log }
        };
        let mut shell = self.shell(&format!("set -x\n{}", step.script), step.timeout);
        let mut key = hash(&step.script);
        for input in &step.inputs {
            let Some((directory, pass)) = self.passed.get(*input) else {
                return Ok(row(Outcome::Unavailable, 0, format!("needs {input}"), String::new()));
            };
            shell.env(input.to_uppercase().replace('-', "_"), directory);
            key = hash(&(key, pass));
        }
        let tree = match step.sources {
            Sources::All => &self.head,
            Sources::Code => &self.code,
            Sources::Server => &self.server,
        };
        let out = self.directory(tree).join(format!("{}-{key:016x}", step.name));
        let log = out.with_extension("log");
        let shown = log.strip_prefix(&self.root).unwrap_or(&log).display().to_string();
        let pass = fs::read_to_string(out.join(".pass")).unwrap_or_default();
        if !repeats
            && step.is_resumable
            && let Some((seconds, figure)) = parse_pass(&pass)
        {
            self.passed.insert(step.name.clone(), (out, pass));
            return Ok(row(Outcome::PassedEarlier, seconds, figure, shown));
        }
        if let Some(reason) = missing {
            return Ok(row(Outcome::Unavailable, 0, reason, String::new()));
        }
        ignore_missing(fs::remove_file(out.join(".pass")))?;
        ignore_missing(fs::remove_dir_all(&out))?;
        fs::create_dir_all(&out).with_context(|| out.display().to_string())?;
        eprintln!("{}: running; output in {shown}", step.name);
        let start = Instant::now();
        let (outcome, detail) = self.execute(step, shell.env("OUT", &out), tree, &log)?;
        let seconds = start.elapsed().as_secs();
        if outcome == Outcome::Passed {
            let pass = format!("{seconds} {detail}\n{:?}\n", SystemTime::UNIX_EPOCH.elapsed()?);
            fs::write(out.join(".pass"), &pass)?;
            self.passed.insert(step.name.clone(), (out, pass));
        }
        let row = row(outcome, seconds, detail, shown);
        eprintln!("{}: {}; {}", step.name, row.result(), row.detail);
        Ok(row)
    }

    /// Returns the outcome, with the key figure or the reason.
    fn execute(
        &self,
        step: &Step,
        shell: &mut Command,
        tree: &Tree,
        log: &Path,
    ) -> Result<(Outcome, String)> {
        let has_changed = || Tree::read(&self.root, tree.paths).map(|now| now != *tree);
        let changed = (Outcome::Failed, "the work tree changed during the run".to_owned());
        let file = File::create(log)?;
        if has_changed()? {
            return Ok(changed);
        }
        let start = Instant::now();
        let status = shell.stdout(file.try_clone()?).stderr(file).status();
        let status = status.context("failed to run setpriv")?;
        if has_changed()? {
            return Ok(changed);
        }

        let text = fs::read(log)?;
        let text = String::from_utf8_lossy(&text);
        // The shell's trace of a command is no evidence of its result.
        let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with('+')).collect();
        Ok(if status.code() == Some(UNAVAILABLE_STATUS) {
            (Outcome::Unavailable, lines.last().copied().unwrap_or_default().to_owned())
        } else if !status.success() && start.elapsed() >= step.timeout {
            (Outcome::Failed, format!("timed out after {:?}", step.timeout))
        } else if !status.success() {
            (Outcome::Failed, status.to_string())
        } else if let Some(figure) = (step.figure)(&lines.join("\n")) {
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
        // The binary's version must not depend on a later commit at which it was built.
        command.env("JINDOU_COMMIT", self.server.commit.get(..7).unwrap_or_default());
        command.env("TARGET", &self.target);
        command
    }
}

/// Whether scripts must not inherit a variable. Test and server settings would change a check
/// unnoticed, and the variables that `cargo run` sets make Cargo rebuild dependencies.
pub(super) fn is_withheld(name: &str) -> bool {
    let prefixes = ["JINDOU_", "WK_", "PYTHONOPTIMIZE", "CARGO_PKG_", "CARGO_MANIFEST_"];
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// The duration in seconds and the key figure of a stored pass.
fn parse_pass(text: &str) -> Option<(u64, String)> {
    let (seconds, figure) = text.split_once('\n')?.0.split_once(' ')?;
    Some((seconds.parse().ok()?, figure.to_owned()))
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
