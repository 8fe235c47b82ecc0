//! Runs real scripts in scratch Git repositories.

use std::{
    env, fs,
    path::PathBuf,
    process::{self, Command},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, ensure};

use super::{
    checks,
    options::Options,
    report::{
        Outcome::{self, Failed, Passed, PassedEarlier, Unavailable},
        Report,
    },
    runner::{Runner, Sources, Step, is_withheld},
};

const COMMIT: &str = "0000000a11111111111111111111111111111111";

struct Repository(PathBuf);

impl Drop for Repository {
    fn drop(&mut self) {
        // A leftover scratch directory does not affect the result.
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Repository {
    fn new() -> Result<Self> {
        let test = thread::current().name().unwrap_or_default().replace(':', "-");
        let path = env::temp_dir().join(format!("xtask-{}-{test}", process::id()));
        fs::create_dir(&path)?;
        let repository = Self(path);
        repository.shell(
            "git init -q && mkdir target docs && printf '/target\\n/.release-check\\n' >.gitignore",
        )?;
        repository.commit()?;
        Ok(repository)
    }

    fn shell(&self, script: &str) -> Result<()> {
        let mut shell = Command::new("sh");
        ensure!(shell.args(["-c", script]).current_dir(&self.0).status()?.success(), "{script}");
        Ok(())
    }

    fn commit(&self) -> Result<()> {
        self.shell(
            "git add . && git -c user.name=test -c user.email=test@example.com \
             -c commit.gpgSign=false commit -q --allow-empty -m test",
        )
    }

    fn run(&self, checks: &[Step], args: &str) -> Result<Report> {
        let options = Options::parse(args.split_whitespace().map(String::from))?;
        Runner::new(&self.0, &self.0.join("target"))?.run(checks, &options)
    }

    fn outcomes(&self, checks: &[Step], args: &str) -> Result<Vec<Outcome>> {
        Ok(self.run(checks, args)?.rows.iter().map(|row| row.outcome).collect())
    }
}

/// A check whose key figure is its line that ends with "cases".
fn check(name: &'static str, script: &str) -> Step {
    Step::new(name, script, |log| {
        log.lines().find(|line| line.ends_with("cases")).map(String::from)
    })
}

fn release_checks(commit: &str, args: &[&str]) -> Result<Vec<Step>> {
    let options = Options::parse(args.iter().copied().map(String::from))?;
    checks::all(commit, &options.parameters)
}

#[test]
fn only_a_successful_complete_run_passes() -> Result<()> {
    let requirements = vec![("sh", "type sh"), ("a tool", "type no-such-tool"), ("root", "false")];
    let timeout = Duration::from_millis(50);
    let cases = [
        (Step { timeout, ..check("a", "echo 3 cases; sleep 9") }, Failed, "timed out after 50ms"),
        (check("a", "echo 3 cases"), Passed, "3 cases"),
        (check("a", "echo 3 cases; exit 3"), Failed, "exit status: 3"),
        (check("a", "false | cat; echo 3 cases"), Failed, "exit status: 1"),
        (check("a", "echo 3 cases; kill -9 $$"), Failed, "signal: 9 (SIGKILL)"),
        (check("a", "true 3 cases"), Failed, "exited with 0 without reporting a result"),
        (check("a", "echo no chroot >&2; exit 77"), Unavailable, "no chroot"),
        (Step { requirements, ..check("a", "echo 4 cases") }, Unavailable, "needs a tool, root"),
    ];
    let repository = Repository::new()?;
    for (failing, outcome, detail) in cases {
        let checks = [failing, check("b", "echo 1 cases")];
        let report = repository.run(&checks, "--again")?;
        let rows: Vec<_> = report.rows.iter().map(|row| (row.outcome, &*row.detail)).collect();
        assert_eq!(rows, [(outcome, detail), (Passed, "1 cases")]);
        assert_eq!(report.is_success(), outcome == Passed, "{detail}");
    }
    Ok(())
}

#[test]
fn resuming_repeats_only_what_has_not_passed() -> Result<()> {
    let repository = Repository::new()?;
    let checks = [
        check("a", "echo run >>target/runs; echo 1 cases"),
        check("b", "[ -e target/fixed ]; echo 2 cases"),
        Step { is_resumable: false, ..check("c", "echo 3 cases") },
    ];
    assert_eq!(repository.outcomes(&checks, "")?, [Passed, Failed, Passed]);
    repository.shell("touch target/fixed")?;
    assert_eq!(repository.outcomes(&checks, "")?, [PassedEarlier, Passed, Passed]);
    assert_eq!(fs::read_to_string(repository.0.join("target/runs"))?, "run\n");

    repository.shell("rm target/fixed")?;
    assert_eq!(repository.outcomes(&checks, "b")?, [PassedEarlier]);
    assert_eq!(repository.outcomes(&checks, "b --again")?, [Failed]);
    assert_eq!(repository.outcomes(&checks, "b")?, [Failed], "a failure revokes the pass");
    Ok(())
}

#[test]
fn a_pass_applies_to_one_commit_and_script() -> Result<()> {
    let repository = Repository::new()?;
    let checks = [check("a", "mkdir \"$OUT/built\"; echo 1 cases")];
    assert_eq!(repository.outcomes(&checks, "")?, [Passed]);
    assert_eq!(repository.outcomes(&[check("a", "echo 2 cases")], "")?, [Passed]);
    for edit in ["touch untracked", "git add untracked", "echo x >>.gitignore"] {
        repository.shell(edit)?;
        assert_eq!(repository.outcomes(&checks, "")?, [Passed], "{edit}");
    }
    repository.commit()?;
    assert_eq!(repository.outcomes(&checks, "")?, [Passed]);
    repository.shell("git checkout -q HEAD~")?;
    assert_eq!(repository.outcomes(&checks, "")?, [PassedEarlier]);
    Ok(())
}

#[test]
fn an_edit_during_the_run_fails_the_remaining_checks() -> Result<()> {
    let repository = Repository::new()?;
    let script = "mkdir \"$OUT/built\"; [ -e target/once ] || touch target/once edited
echo 1 cases";
    let checks = [check("a", script), check("b", "rm -f edited; echo 2 cases")];
    assert_eq!(repository.outcomes(&checks, "")?, [Failed, Failed]);
    repository.shell("rm edited")?;
    assert_eq!(repository.outcomes(&checks, "")?, [Passed, Passed]);
    Ok(())
}

#[test]
fn a_pass_applies_to_one_build_of_its_inputs() -> Result<()> {
    let repository = Repository::new()?;
    let checks = [
        check("a-1", "[ ! -e target/broken ]; mkdir \"$OUT/built\"; echo 1 cases"),
        check("b", "[ -e \"$A_1/built\" ]; echo 2 cases").needs(&["a-1"], &[]),
        check("c", "echo 3 cases"),
    ];
    assert_eq!(repository.outcomes(&checks, "")?, [Passed; 3]);
    assert_eq!(repository.outcomes(&checks, "b --again")?, [PassedEarlier, Passed]);
    assert_eq!(repository.outcomes(&checks, "a --again")?, [Passed]);
    assert_eq!(repository.outcomes(&checks, "")?, [PassedEarlier, Passed, PassedEarlier]);
    repository.shell("rm -r .release-check/*/a-1-*; touch target/broken")?;
    assert_eq!(repository.outcomes(&checks, "")?, [Failed, Unavailable, PassedEarlier]);
    assert!(repository.run(&checks, "a-2").is_err());
    Ok(())
}

#[test]
fn documentation_invalidates_only_the_steps_that_read_it() -> Result<()> {
    let repository = Repository::new()?;
    let script = "git rev-list --max-parents=0 HEAD | grep ^$JINDOU_COMMIT; echo 1 cases";
    let checks = [check("a", script), Step { sources: Sources::All, ..check("b", script) }];
    assert_eq!(repository.outcomes(&checks, "")?, [Passed; 2]);
    repository.shell("rm -r target; touch README.md docs/chart.svg")?;
    assert_eq!(repository.outcomes(&checks, "")?, [PassedEarlier, Passed]);
    repository.commit()?;
    assert_eq!(repository.outcomes(&checks, "")?, [PassedEarlier, Passed]);
    repository.shell("mkdir -p api/docs; touch api/docs/mod.rs")?;
    repository.commit()?;
    assert_eq!(repository.outcomes(&checks, "")?, [Failed; 2], "the version has changed");
    Ok(())
}

#[test]
fn the_simulator_invalidates_checks_but_not_the_server() -> Result<()> {
    let repository = Repository::new()?;
    let build = Step { sources: Sources::Server, ..check("a", "echo 1 cases") };
    let checks = [build, check("b", "echo 1 cases").needs(&["a"], &[])];
    assert_eq!(repository.outcomes(&checks, "")?, [Passed; 2]);
    for (directory, expected) in [("sim", PassedEarlier), ("core/sim", Passed)] {
        repository.shell(&format!("mkdir -p {directory}; touch {directory}/lib.rs"))?;
        repository.commit()?;
        assert_eq!(repository.outcomes(&checks, "")?, [expected, Passed], "{directory}");
    }
    Ok(())
}

/// Otherwise a stored binary would be stale after a change to those directories.
#[test]
fn the_server_depends_on_neither_the_simulator_nor_xtask() -> Result<()> {
    let (root, mut cargo) = (crate::tidy::root(), Command::new(env!("CARGO")));
    cargo.args(["tree", "--locked", "--package=jindou", "--edges=normal,build"]);
    let tree = String::from_utf8(cargo.current_dir(&root).output()?.stdout)?;
    let has = |directory| tree.contains(&format!("({}/{directory}", root.display()));
    assert_eq!(["core", "sim", "xtask"].map(has), [true, false, false], "{tree}");
    Ok(())
}

/// Otherwise a stored binary would be stale after a documentation commit.
#[test]
fn binaries_embed_no_documentation() -> Result<()> {
    let mut grep = Command::new("grep");
    grep.args(["-rlzP", r#"include_(str|bytes)!\([^;]*(\.\./docs/|\.md")"#, "--include=*.rs"]);
    grep.args([
        "--exclude=tests.rs",
        "api",
        "bench",
        "cluster",
        "core",
        "net",
        "sim",
        "src",
        "storage",
    ]);
    let output = grep.current_dir(crate::tidy::root()).output()?;
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    Ok(())
}

#[test]
fn the_table_distinguishes_partial_runs() -> Result<()> {
    let repository = Repository::new()?;
    let checks = [check("a", "echo 1 cases"), check("long", "echo 20 cases")];
    let table = |checks: &[Step], args| repository.run(checks, args).map(|it| it.to_string());
    assert!(
        table(&checks, "long")?
            .ends_with(" passed a PARTIAL release check: omitted 1 of its steps.\n")
    );

    let mut report = repository.run(&checks, "")?;
    for row in &mut report.rows {
        assert!(fs::read_to_string(repository.0.join(&row.log))?.contains(&row.detail));
        (row.seconds, row.log) = (61, "x.log".to_owned());
    }
    report.commit = COMMIT.to_owned();
    let expected = "\
step  result          duration  key figure  log
a     passed          1m01s     1 cases     x.log
long  passed earlier  1m01s     20 cases    x.log

0000000a1111 passed the full release check.
";
    assert_eq!(report.to_string(), expected);

    repository.shell("touch untracked")?;
    let text = table(&[Step { is_reduced: true, ..check("a", "echo 1 cases") }], "")?;
    assert!(text.contains("passed (reduced)"), "{text}");
    assert!(text.ends_with("PARTIAL release check: uncommitted changes; reduced checks.\n"));
    assert!(table(&[check("a", "false")], "")?.contains(" FAILED a partial release check"));
    Ok(())
}

#[test]
fn invalid_arguments_are_rejected() {
    for args in [&["--fast"][..], &["--binary"], &["--soak", "44"], &["--previous", "no/such/file"]]
    {
        assert!(release_checks(COMMIT, args).is_err(), "{args:?}");
    }
}

#[test]
fn options_mark_the_checks_that_they_reduce() -> Result<()> {
    let reduced = |args: &[&str]| -> Result<String> {
        let checks = release_checks(COMMIT, args)?;
        let mut names = Vec::new();
        for (index, step) in checks.iter().enumerate() {
            for input in &step.inputs {
                assert!(checks.iter().take(index).any(|step| step.name == *input), "{input}");
            }
            names.extend(step.name.split('-').next().filter(|_| step.is_reduced));
        }
        names.dedup();
        Ok(names.join(" "))
    };
    let server = "server upgrade faults soak overload readers badges goodput sdk clients pack packages guide";
    assert_eq!(reduced(&["--again", "--soak", "600"])?, "");
    assert_eq!(
        reduced(&["--short"])?,
        format!("seeds large {server}").replace(" readers badges goodput", "")
    );
    assert_eq!(reduced(&["--dev"])?, format!("sim seeds large {server}"));
    assert_eq!(reduced(&["--binary", "/bin/sh"])?, server);
    assert_eq!(reduced(&["--previous", "/bin/sh"])?, "previous upgrade");
    Ok(())
}

#[test]
fn a_replaced_binary_changes_the_script() -> Result<()> {
    let repository = Repository::new()?;
    let path = repository.0.join("it's a server");
    let assignment = |content: &str| {
        fs::write(&path, content)?;
        let args = ["--binary".to_owned(), path.display().to_string()];
        let binary = Options::parse(args.into_iter())?.parameters.binary;
        Ok::<_, anyhow::Error>(binary.context("no binary")?.assign_to("server"))
    };
    let (first, second) = (assignment("1")?, assignment("2")?);
    assert_ne!(first, second);
    repository.shell(&format!("{second}\ngrep -q 2 \"$server\""))
}

#[test]
fn each_commit_has_its_own_seeds() -> Result<()> {
    for (commit, first) in [(COMMIT, 100_000), ("0000000b2222", 110_000)] {
        let steps = release_checks(commit, &[])?;
        let ranges = steps.iter().filter_map(|step| Some(step.script.split_once("--from ")?.1));
        let expected = (0..10).map(|part| format!("{} --seeds 1000", first + part * 1000));
        let large = (0..10).map(|part| format!("{} --seeds 300 --large", first + part * 300));
        assert_eq!(Vec::from_iter(ranges), Vec::from_iter(expected.chain(large)));
    }
    Ok(())
}

#[test]
fn no_check_passes_on_a_filter_that_matches_nothing() -> Result<()> {
    let log = "running 0 tests\n\ntest result: ok. 0 passed; 0 failed; 9 filtered out
Summary [0.0s] 0 tests run: 0 passed, 9 skipped";
    for check in release_checks(COMMIT, &[])? {
        assert_eq!((check.figure)(log), None, "{}", check.name);
    }
    Ok(())
}

#[test]
fn a_longer_soak_gets_a_longer_timeout() -> Result<()> {
    for (args, minutes) in [(&[][..], 45), (&["--soak", "600"], 600)] {
        let steps = release_checks(COMMIT, args)?;
        let soak = steps.iter().find(|step| step.name == "soak").context("no soak")?;
        assert!(soak.script.contains(&format!("JINDOU_SOAK_MINUTES={minutes} ")));
        assert_eq!(soak.timeout.as_secs() / 60, minutes + 14);
    }
    Ok(())
}

#[test]
fn test_settings_are_not_inherited() {
    let names = ["JINDOU_SCENARIO", "WK_SHARDS", "JINDOU_COMMIT", "CARGO_TARGET_DIR", "PATH"];
    assert_eq!(names.map(is_withheld), [true, true, true, false, false]);
}
