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
    checks::{self, NAMES},
    options::Options,
    report::{
        Outcome::{self, Failed, Passed, PassedEarlier, Unavailable},
        Report,
    },
    runner::{Check, Runner, is_withheld},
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
        repository.shell("git init -q && echo /target >.gitignore")?;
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

    fn run(&self, checks: &[Check], args: &str) -> Result<Report> {
        let names: Vec<_> = checks.iter().map(|check| check.name).collect();
        let options = Options::parse(args.split_whitespace().map(String::from), &names)?;
        Runner::new(&self.0, &self.0.join("target"))?.run(checks, &options)
    }

    fn outcomes(&self, checks: &[Check], args: &str) -> Result<Vec<Outcome>> {
        Ok(self.run(checks, args)?.rows.iter().map(|row| row.outcome).collect())
    }
}

/// A check whose key figure is its line that ends with "cases".
fn check(name: &'static str, script: &str) -> Check {
    Check::new(name, script.to_owned(), |log| {
        log.lines().find(|line| line.ends_with("cases")).map(String::from)
    })
}

fn release_checks(commit: &str, args: &[&str]) -> Result<Vec<Check>> {
    let options = Options::parse(args.iter().copied().map(String::from), &NAMES)?;
    checks::all(commit, &options.parameters)
}

#[test]
fn only_a_successful_complete_run_passes() -> Result<()> {
    let requirements = vec![("sh", "type sh"), ("a tool", "type no-such-tool"), ("root", "false")];
    let timeout = Duration::from_millis(50);
    let cases = [
        (Check { timeout, ..check("a", "echo 3 cases; sleep 9") }, Failed, "timed out after 50ms"),
        (check("a", "echo 3 cases"), Passed, "3 cases"),
        (check("a", "echo 3 cases; exit 3"), Failed, "exit status: 3"),
        (check("a", "false | cat; echo 3 cases"), Failed, "exit status: 1"),
        (check("a", "echo 3 cases; kill -9 $$"), Failed, "signal: 9 (SIGKILL)"),
        (check("a", "true 3 cases"), Failed, "exited with 0 without reporting a result"),
        (check("a", "echo no chroot >&2; exit 77"), Unavailable, "no chroot"),
        (Check { requirements, ..check("a", "echo 4 cases") }, Unavailable, "needs a tool, root"),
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
        Check { is_resumable: false, ..check("c", "echo 3 cases") },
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
    let checks = [check("a", "mkdir \"$ARTIFACTS/built\"; echo 1 cases")];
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
    let script = "mkdir \"$ARTIFACTS/built\"; [ -e target/once ] || touch target/once edited
echo 1 cases";
    let checks = [check("a", script), check("b", "rm -f edited; echo 2 cases")];
    assert_eq!(repository.outcomes(&checks, "")?, [Failed, Failed]);
    repository.shell("rm edited")?;
    assert_eq!(repository.outcomes(&checks, "")?, [Passed, Passed]);
    Ok(())
}

#[test]
fn repeating_a_check_discards_the_artifacts_and_their_passes() -> Result<()> {
    let repository = Repository::new()?;
    let checks = [
        check("a", "mkdir \"$ARTIFACTS/built\"; echo 1 cases"),
        check("b", "[ -e \"$ARTIFACTS/built\" ]; echo 2 cases"),
        check("c", "echo 3 cases"),
    ];
    assert_eq!(repository.outcomes(&checks, "")?, [Passed; 3]);
    assert_eq!(repository.outcomes(&checks, "c --again")?, [Passed]);
    assert_eq!(repository.outcomes(&checks, "")?, [PassedEarlier; 3]);
    assert_eq!(repository.outcomes(&checks, "a --again")?, [Passed]);
    assert_eq!(repository.outcomes(&checks, "")?, [PassedEarlier, Passed, PassedEarlier]);
    Ok(())
}

#[test]
fn packages_of_an_edited_tree_are_not_kept() -> Result<()> {
    let repository = Repository::new()?;
    repository.shell(
        r#"mkdir -p deploy/package tests/guide
echo 'mkdir "$JINDOU_PACKAGES"; [ -e target/once ] || touch target/once edited' >deploy/package/build.sh
echo 'rm -f edited; echo held: removed' >tests/guide/install.py
chmod +x deploy/package/build.sh tests/guide/install.py"#,
    )?;
    repository.commit()?;
    let mut checks = release_checks(COMMIT, &[])?;
    checks.iter_mut().for_each(|check| check.requirements.clear());
    assert_eq!(repository.outcomes(&checks, "packages")?, [Failed]);
    repository.shell("rm edited")?;
    assert_eq!(repository.outcomes(&checks, "packages")?, [Passed]);
    Ok(())
}

#[test]
fn the_table_distinguishes_partial_runs() -> Result<()> {
    let repository = Repository::new()?;
    let checks = [check("a", "echo 1 cases"), check("long", "echo 20 cases")];
    let table = |checks: &[Check], args| repository.run(checks, args).map(|it| it.to_string());
    assert!(table(&checks, "long")?.ends_with(" passed a PARTIAL release check: omitted a.\n"));

    let mut report = repository.run(&checks, "")?;
    for row in &mut report.rows {
        assert!(fs::read_to_string(repository.0.join(&row.log))?.contains(&row.detail));
        (row.seconds, row.log) = (61, "x.log".to_owned());
    }
    report.commit = COMMIT.to_owned();
    let expected = "\
check  result          duration  key figure  log
a      passed          1m01s     1 cases     x.log
long   passed earlier  1m01s     20 cases    x.log

0000000a1111 passed the full release check.
";
    assert_eq!(report.to_string(), expected);

    repository.shell("touch untracked")?;
    let text = table(&[Check { is_reduced: true, ..check("a", "echo 1 cases") }], "")?;
    assert!(text.contains("passed (reduced)"), "{text}");
    assert!(text.ends_with("PARTIAL release check: uncommitted changes; reduced checks.\n"));
    assert!(table(&[check("a", "false")], "")?.contains(" FAILED a partial release check"));
    Ok(())
}

#[test]
fn invalid_arguments_are_rejected() {
    for args in [&["seed"][..], &["--fast"], &["--binary"], &["--previous", "no/such/file"]] {
        assert!(release_checks(COMMIT, args).is_err(), "{args:?}");
    }
}

#[test]
fn options_mark_the_checks_that_they_reduce() -> Result<()> {
    let reduced = |args: &[&str]| -> Result<String> {
        let checks = release_checks(COMMIT, args)?;
        assert_eq!(checks.iter().map(|check| check.name).collect::<Vec<_>>(), NAMES);
        let names = checks.iter().filter(|check| check.is_reduced).map(|check| check.name);
        Ok(names.collect::<Vec<_>>().join(" "))
    };
    assert_eq!(reduced(&["--again"])?, "");
    assert_eq!(reduced(&["--short"])?, "seeds upgrade faults overload packages guide");
    assert_eq!(reduced(&["--dev"])?, "seeds upgrade faults overload packages guide");
    assert_eq!(reduced(&["--binary", "/bin/sh"])?, "upgrade faults overload packages guide");
    assert_eq!(reduced(&["--previous", "/bin/sh"])?, "upgrade");
    Ok(())
}

#[test]
fn a_replaced_binary_changes_the_script() -> Result<()> {
    let repository = Repository::new()?;
    let path = repository.0.join("it's a server");
    let assignment = |content: &str| {
        fs::write(&path, content)?;
        let args = ["--binary".to_owned(), path.display().to_string()];
        let binary = Options::parse(args.into_iter(), &[])?.parameters.binary;
        Ok::<_, anyhow::Error>(binary.context("no binary")?.assign_to("server"))
    };
    let (first, second) = (assignment("1")?, assignment("2")?);
    assert_ne!(first, second);
    repository.shell(&format!("{second}\ngrep -q 2 \"$server\""))
}

#[test]
fn each_commit_has_its_own_seeds() -> Result<()> {
    for (commit, first) in [(COMMIT, 100_000), ("0000000b2222", 110_000)] {
        let expected = format!("--from {first} --seeds 10000");
        assert!(release_checks(commit, &[])?.iter().any(|check| check.script.ends_with(&expected)));
    }
    Ok(())
}

#[test]
fn no_check_passes_on_a_filter_that_matches_nothing() -> Result<()> {
    let log = "running 0 tests\n\ntest result: ok. 0 passed; 0 failed; 9 filtered out";
    for check in release_checks(COMMIT, &[])? {
        assert_eq!((check.figure)(log), None, "{}", check.name);
    }
    Ok(())
}

#[test]
fn overload_reports_the_goodput_at_twice_the_peak() -> Result<()> {
    let log = "\
burst, round 1
  sends      accepted 200, rejected 0
overload-2, round 1
  load       goodput_percent 62, peak_per_s 10,786
overload-5, round 1
  load       goodput_percent 40, peak_per_s 10,786";
    let checks = release_checks(COMMIT, &[])?;
    let overload = checks.iter().find(|check| check.name == "overload").context("no check")?;
    let expected = "workloads: 3; 62% of the peak throughput at twice the load";
    assert_eq!((overload.figure)(log).as_deref(), Some(expected));
    Ok(())
}

#[test]
fn test_settings_are_not_inherited() {
    let names = ["JINDOU_SCENARIO", "WK_SHARDS", "JINDOU_COMMIT", "CARGO_TARGET_DIR", "PATH"];
    assert_eq!(names.map(is_withheld), [true, true, false, false, false]);
}
