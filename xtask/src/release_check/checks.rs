//! The release checks: what each needs, what it runs, and the output that proves that it ran.

use anyhow::{Context, Result};

use super::{
    options::{Parameters, hash},
    runner::{Check, Requirement},
};

/// The commit of the release from which a rolling upgrade is supported.
const PREVIOUS_RELEASE: &str = "dcf2eab0";
const SEED_COUNT: u64 = 10_000;

pub(super) const NAMES: [&str; 7] =
    ["deny", "seeds", "upgrade", "faults", "overload", "packages", "guide"];

const ROOT: Requirement = ("root", "[ $EUID = 0 ]");
const NAMESPACES: Requirement = ("network and mount namespaces", "unshare --net --mount true");
const IPROUTE: Requirement = ("iproute2", "type ip tc");
const PYTHON: Requirement = ("python3", "type /usr/bin/python3");

/// Returns the checks in the order of [`NAMES`].
pub(super) fn all(commit: &str, parameters: &Parameters) -> Result<Vec<Check>> {
    let prefix = commit.get(..8).context("short commit ID")?;
    // Commits with different prefixes share no seed.
    let first_seed = u64::from_str_radix(prefix, 16)? * SEED_COUNT;
    let build = |parameters| {
        [
            deny(),
            seeds(parameters, first_seed),
            upgrade(parameters),
            faults(parameters),
            overload(parameters),
            packages(parameters),
            guide(parameters),
        ]
    };
    let full = Parameters::default();
    let checks = build(parameters).into_iter().zip(build(&full));
    Ok(checks
        .map(|(check, full)| Check { is_reduced: check.script != full.script, ..check })
        .collect())
}

fn deny() -> Check {
    Check {
        requirements: vec![("cargo-deny", "cargo deny --version")],
        // New advisories apply to old commits.
        is_resumable: false,
        ..Check::new("deny", "cargo deny --locked check".to_owned(), |log| {
            line_with(log, "advisories ok")
        })
    }
}

fn seeds(parameters: &Parameters, first: u64) -> Check {
    let count = if parameters.is_short { 100 } else { SEED_COUNT };
    let (selection, directory) = if parameters.is_dev {
        // Selecting a test shares dependencies with `cargo test`.
        ("--workspace --bin jindou-sim --test features", "debug")
    } else {
        ("--profile sim --package jindou-sim", "sim")
    };
    let script = format!(
        "cargo build --locked {selection}
\"$TARGET/{directory}/jindou-sim\" --from {first} --seeds {count}"
    );
    Check::new("seeds", script, |log| line_with(log, " seeds from "))
}

fn upgrade(parameters: &Parameters) -> Check {
    // Given a commit, the test builds it once, under the target directory.
    let previous = parameters.previous.as_ref().map_or_else(
        || format!("export JINDOU_FROM={PREVIOUS_RELEASE}"),
        |binary| binary.assign_to("export JINDOU_FROM"),
    );
    let (script, requirements) = cargo_test(parameters, &previous, "clusters rolling_upgrade");
    let figure = |log: &str| line_with(log, " messages were acknowledged");
    Check { requirements, ..Check::new("upgrade", script, figure) }
}

fn faults(parameters: &Parameters) -> Check {
    let length = if parameters.is_short {
        "export JINDOU_SCENARIO=kill_one"
    } else {
        "export JINDOU_FAULTS_SECONDS=3600"
    };
    let (script, mut requirements) = cargo_test(parameters, length, "faults campaign");
    requirements.extend([
        ROOT,
        NAMESPACES,
        IPROUTE,
        ("/dev/net/tun", ": <>/dev/net/tun"),
        ("e2fsprogs", "type mkfs.ext4"),
        ("loop devices", "losetup --find"),
    ]);
    Check { requirements, ..Check::new("faults", script, |log| line_with(log, " runs in ")) }
}

fn overload(parameters: &Parameters) -> Check {
    let (server, mut requirements) = server(parameters);
    let (arguments, tools) = if parameters.is_short {
        ("overload-2 --seconds 3", vec![PYTHON])
    } else {
        ("all", vec![PYTHON, ROOT, NAMESPACES, IPROUTE])
    };
    requirements.extend(tools);
    let script = format!("{server}\nbench/scale.py \"$server\" {arguments}");
    let figure = |log: &str| {
        let (_, report) = log.split_once("overload-2, round 1")?;
        let (percent, _) = report.split_once("goodput_percent ")?.1.split_once(',')?;
        let count = log.matches(", round 1").count();
        Some(format!("workloads: {count}; {percent}% of the peak throughput at twice the load"))
    };
    Check { requirements, ..Check::new("overload", script, figure) }
}

fn packages(parameters: &Parameters) -> Check {
    let (build, mut requirements) = build_packages(parameters);
    requirements.push(("mmdebstrap", "type mmdebstrap"));
    let script = format!("{build}\ntests/guide/install.py \"$packages\"");
    let figure = |log: &str| steps_through(log, "held: removed");
    Check { requirements, ..Check::new("packages", script, figure) }
}

fn guide(parameters: &Parameters) -> Check {
    let (build, mut requirements) = build_packages(parameters);
    requirements.extend([
        NAMESPACES,
        IPROUTE,
        ("python3-yaml", "/usr/bin/python3 -c 'import yaml'"),
        ("nginx", "type nginx"),
        ("libnginx-mod-stream", "[ -e /usr/lib/nginx/modules/ngx_stream_module.so ]"),
        ("prometheus", "type prometheus"),
        ("chromium", "type chromium"),
        ("npm", "type npm node"),
    ]);
    let script = format!("{build}\ntests/guide/walk.py \"$packages\"/jindou-*-image-*.tar.gz");
    let figure = |log: &str| steps_through(log, "held: the loss of a node");
    Check { requirements, ..Check::new("guide", script, figure) }
}

/// Cargo's profile flag, and the profile's directory.
fn profile(parameters: &Parameters) -> (&'static str, &'static str) {
    if parameters.is_dev { ("--profile dev", "debug") } else { ("--release", "release") }
}

/// Whether the checks test the profile-optimized server, which is the one that is published.
fn is_optimized(parameters: &Parameters) -> bool {
    !parameters.is_short && !parameters.is_dev && parameters.binary.is_none()
}

/// A script that sets `$server` to the server under test, and what the script needs.
fn server(parameters: &Parameters) -> (String, Vec<Requirement>) {
    if let Some(binary) = &parameters.binary {
        return (binary.assign_to("server"), Vec::new());
    }
    if is_optimized(parameters) {
        let (build, requirements) = build_packages(parameters);
        let script = format!(
            "{build}
dpkg-deb --extract \"$packages\"/jindou_*.deb \"$ARTIFACTS/installed\"
server=$ARTIFACTS/installed/usr/bin/jindou"
        );
        return (script, requirements);
    }
    let (flag, directory) = profile(parameters);
    // Selecting a test enables the features of dev-dependencies, so `cargo test` reuses this build.
    let script = format!(
        "cargo build --locked --workspace {flag} --bin jindou --test clusters
server=$TARGET/{directory}/jindou"
    );
    (script, Vec::new())
}

/// A script that runs `setup`, and then a test target with a filter. Also returns what it needs.
fn cargo_test(
    parameters: &Parameters,
    setup: &str,
    target_and_filter: &str,
) -> (String, Vec<Requirement>) {
    let ((server, requirements), (flag, _)) = (server(parameters), profile(parameters));
    let script = format!(
        "{server}
{setup}
JINDOU_TEST_BINARY=$server cargo test --locked --workspace {flag} --test {target_and_filter} -- --nocapture"
    );
    (script, requirements)
}

/// A script that sets `$packages` to a directory of packages, which it builds unless an earlier
/// check has. Also returns what the script needs.
fn build_packages(parameters: &Parameters) -> (String, Vec<Requirement>) {
    let mut requirements =
        vec![ROOT, PYTHON, ("binutils", "type objdump"), ("buildah", "type buildah")];
    let (setup, name) = if is_optimized(parameters) {
        requirements.push(("bolt-22", "ls /usr/lib/llvm-*/bin/merge-fdata"));
        // Without a binary, build.sh makes the profile-optimized one.
        ("server=".to_owned(), "packages".to_owned())
    } else {
        let (server, _) = server(parameters);
        let name = format!("packages-{:016x}", hash(&server));
        (server, name)
    };
    // The runner misses an edit if it is interrupted, or if the edit is reverted before the check ends.
    let script = format!(
        "tree() {{ git rev-parse HEAD && git status --porcelain --untracked-files=normal; }}
source=$(tree)
{setup}
packages=$ARTIFACTS/{name}
if [ ! -d \"$packages\" ]; then
  rm -rf \"$packages.partial\"
  JINDOU_PACKAGES=$packages.partial deploy/package/build.sh \"$server\"
  [ \"$(tree)\" = \"$source\" ]
  mv \"$packages.partial\" \"$packages\"
fi"
    );
    (script, requirements)
}

/// The last line that contains `text`.
fn line_with(log: &str, text: &str) -> Option<String> {
    log.lines().rfind(|line| line.contains(text)).map(|line| line.trim().to_owned())
}

/// Counts the steps of a script in `tests/guide`, if it reached its last one.
fn steps_through(log: &str, last: &str) -> Option<String> {
    let count = log.lines().filter(|line| line.starts_with("held: ")).count();
    log.contains(last).then(|| format!("{count} steps"))
}
