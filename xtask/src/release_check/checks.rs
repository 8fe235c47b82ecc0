//! The steps of the release check: what each needs, what it runs, and the output that proves that
//! it ran. Split a step that takes more than half an hour on two cores.

use std::time::Duration;

use anyhow::{Context, Result};

use super::{
    options::{Parameters, SOAK_MINUTES},
    runner::{Requirement, Sources, Step},
};

/// The commit of the release from which a rolling upgrade is supported.
const PREVIOUS_RELEASE: &str = "75ee1c40";
const SEED_COUNT: u64 = 10_000;
const SEED_PARTS: u64 = 10;
const LARGE_SEED_COUNT: u64 = 3_000;
/// The parts of the fault campaign, and of the overload workloads.
const PARTS: u64 = 4;

const ROOT: Requirement = ("root", "[ $EUID = 0 ]");
const NAMESPACES: Requirement = ("network and mount namespaces", "unshare --net --mount true");
const IPROUTE: Requirement = ("iproute2", "type ip tc");
const PYTHON: Requirement = ("python3", "type python3");
const BINUTILS: Requirement = ("binutils", "type readelf");
const MICROMAMBA: Requirement = ("micromamba", "type micromamba");
const QEMU: Requirement = ("qemu-user-static", "type qemu-aarch64-static");

/// Returns the steps, each after its inputs.
pub(super) fn all(commit: &str, parameters: &Parameters) -> Result<Vec<Step>> {
    let prefix = commit.get(..8).context("short commit ID")?;
    // Commits with different prefixes share no seed.
    let first_seed = u64::from_str_radix(prefix, 16)? * SEED_COUNT;
    let list = |parameters| {
        let others = [
            server, upgrade, faults, soak, overload, readers, badges, goodput, sdk, clients,
            platforms, packages,
        ];
        let others = others.into_iter().flat_map(move |steps| steps(parameters));
        [deny()].into_iter().chain(seeds(parameters, first_seed)).chain(others)
    };
    let full = Parameters { soak_minutes: parameters.soak_minutes, ..Parameters::default() };
    let mut steps = Vec::<Step>::new();
    for mut step in list(parameters) {
        step.is_reduced = !list(&full).any(|full| full.script == step.script)
            || steps.iter().any(|input| input.is_reduced && step.inputs.contains(&&*input.name));
        steps.push(step);
    }
    Ok(steps)
}

fn deny() -> Step {
    let step =
        Step::new("deny", "cargo deny --locked check", |log| line_with(log, "advisories ok"));
    // New advisories apply to old commits.
    Step { is_resumable: false, ..step.needs(&[], &[("cargo-deny", "cargo deny --version")]) }
}

fn seeds(parameters: &Parameters, first: u64) -> Vec<Step> {
    let (parts, count, large_count) = if parameters.is_short {
        (1, 100, 10)
    } else {
        (SEED_PARTS, SEED_COUNT / SEED_PARTS, LARGE_SEED_COUNT / SEED_PARTS)
    };
    let (selection, directory) = if parameters.is_dev {
        // Selecting a test shares dependencies with `cargo test`.
        ("--workspace --bin jindou-sim --test features", "debug")
    } else {
        ("--profile sim --package jindou-sim", "sim")
    };
    let script = format!("cargo build --locked {selection}\nbinary=$TARGET/{directory}/jindou-sim");
    let kinds = [("seeds", count, ""), ("large", large_count, " --large")];
    let runs = kinds.into_iter().flat_map(|(name, count, flag)| {
        (1..=parts).map(move |part| {
            let from = first + (part - 1) * count;
            let script = format!("\"$SIM/jindou\" --from {from} --seeds {count}{flag}");
            Step::new(&format!("{name}-{part}"), &script, |log| line_with(log, " seeds from "))
                .needs(&["sim"], &[])
        })
    });
    [build("sim", &script)].into_iter().chain(runs).collect()
}

/// Builds the server under test.
fn server(parameters: &Parameters) -> Vec<Step> {
    if let Some(binary) = &parameters.binary {
        return vec![build("server", &binary.assign_to("binary"))];
    }
    if !is_published(parameters) {
        let (flag, directory) = profile(parameters);
        let script = format!("cargo build --locked {flag}\nbinary=$TARGET/{directory}/jindou");
        return vec![build("server", &script)];
    }
    let bolt = ("bolt-22", "ls /usr/lib/llvm-22/bin/merge-fdata");
    let profdata = (
        "rustup's llvm-tools",
        r#"ls "${LLVM_PROFDATA:-$(rustc --print target-libdir)/../bin/llvm-profdata}""#,
    );
    let openssl = ("openssl", "type openssl");
    let (mut steps, mut inputs) = (Vec::new(), Vec::new());
    // The stages work in the first one's directory, where no other build can replace their files.
    let command = "CARGO_TARGET_DIR=${SERVER_INSTRUMENT:-$OUT} deploy/package/profiled.sh";
    for name in ["server-instrument", "server-train", "server-libraries", "server-link", "server"] {
        let step = match name.strip_prefix("server-") {
            Some(stage) => Step::new(name, &format!("{command} {stage}"), |log| {
                line_with(log, "finished stage ")
            }),
            None => build(name, &format!("binary=$({command} bolt)")),
        };
        let step = Step { sources: Sources::Server, ..step };
        steps.push(step.needs(&inputs, &[MICROMAMBA, BINUTILS, PYTHON, bolt, profdata, openssl]));
        inputs.push(name);
    }
    steps
}

fn upgrade(parameters: &Parameters) -> Vec<Step> {
    let compile = format!(
        "source=$TARGET/tmp/source-{PREVIOUS_RELEASE}
mkdir -p \"$source\"
git archive {PREVIOUS_RELEASE} | tar -xC \"$source\"
cd \"$source\"
JINDOU_COMMIT={PREVIOUS_RELEASE} cargo build --locked --release --target-dir target --package jindou"
    );
    let mut steps = match &parameters.previous {
        Some(binary) => vec![build("previous", &binary.assign_to("binary"))],
        None => vec![
            libraries("previous-libraries", &compile),
            build("previous", &format!("{compile}\nbinary=target/release/jindou"))
                .needs(&["previous-libraries"], &[]),
        ],
    };
    for (name, test) in [("upgrade-1", "rolling_upgrade"), ("upgrade-2", "with_a_dead_node")] {
        let test = format!("clusters {test}");
        let script = cargo_test(parameters, "JINDOU_FROM=$PREVIOUS/jindou", &test);
        let figure = |log: &str| line_with(log, " messages were acknowledged");
        steps.push(Step::new(name, &script, figure).needs(&["server", "previous"], &[]));
    }
    steps
}

fn faults(parameters: &Parameters) -> Vec<Step> {
    let step = |part, settings: &str| {
        let script = cargo_test(parameters, settings, "faults campaign");
        Step::new(&format!("faults-{part}"), &script, |log| line_with(log, " runs in "))
            .needs(&["server"], &[ROOT, NAMESPACES, IPROUTE, ("/dev/net/tun", ": <>/dev/net/tun")])
            .needs(&[], &[("e2fsprogs", "type mkfs.ext4"), ("loop devices", "losetup --find")])
    };
    if parameters.is_short {
        return vec![step(1, "JINDOU_SCENARIO=kill_one")];
    }
    let settings = format!("JINDOU_FAULTS_SECONDS={} JINDOU_FAULTS_PART", 3600 / PARTS);
    (1..=PARTS).map(|part| step(part, &format!("{settings}={part}/{PARTS}"))).collect()
}

fn soak(parameters: &Parameters) -> Vec<Step> {
    let minutes =
        parameters.soak_minutes.unwrap_or(if parameters.is_short { 0 } else { SOAK_MINUTES });
    let settings = format!("JINDOU_SOAK_MINUTES={minutes} JINDOU_SEED=$RANDOM");
    let script = cargo_test(parameters, &settings, "faults soak::run");
    let mut step = Step::new("soak", &script, |log| line_with(log, "soaked for "));
    step.timeout += Duration::from_mins(minutes.saturating_sub(SOAK_MINUTES).into());
    vec![step.needs(&["server"], &[])]
}

fn overload(parameters: &Parameters) -> Vec<Step> {
    let figure = |log: &str| {
        let count = log.matches(", round 1").count();
        (count > 0).then(|| format!("workloads: {count}"))
    };
    let step = |part, arguments: &str, tools: &[Requirement]| {
        let script = format!("bench/scale.py \"$SERVER/jindou\" {arguments}");
        Step::new(&format!("overload-{part}"), &script, figure).needs(&["server"], tools)
    };
    if parameters.is_short {
        return vec![step(1, "overload-2 --seconds 3", &[PYTHON])];
    }
    let tools = [PYTHON, ROOT, NAMESPACES, IPROUTE];
    (1..=PARTS).map(|part| step(part, &format!("all --part {part}/{PARTS}"), &tools)).collect()
}

/// A benchmark of G18 with one and four shards, over TCP and WSS.
fn isolation(
    parameters: &Parameters,
    name: &str,
    script: &str,
    figure: fn(&str) -> Option<String>,
) -> Vec<Step> {
    let script = format!("{script} --shards 1,4 --transports tcp,wss");
    let step = Step::new(name, &script, figure).needs(&["server"], &[PYTHON]);
    Vec::from_iter((!parameters.is_short).then_some(step))
}

fn readers(parameters: &Parameters) -> Vec<Step> {
    let figure = |log: &str| line_with(log, "slow readers delayed nobody ");
    isolation(parameters, "readers", "bench/slow_readers.py \"$SERVER/jindou\" all", figure)
}

fn badges(parameters: &Parameters) -> Vec<Step> {
    let figure = |log: &str| line_with(log, "strangers' pushes were on time ");
    isolation(parameters, "badges", "bench/badges.py \"$SERVER/jindou\"", figure)
}

fn goodput(parameters: &Parameters) -> Vec<Step> {
    let figure = |log: &str| line_with(log, "median goodput ");
    isolation(parameters, "goodput", "bench/overload.py \"$SERVER/jindou\" all", figure)
}

fn sdk(_: &Parameters) -> Vec<Step> {
    let script = "JINDOU_TEST_BINARY=$SERVER/jindou ./test.sh release";
    let figure = |log: &str| line_with(log, "Summary").filter(|line| !line.contains(" 0 passed"));
    vec![Step::new("sdk", script, figure).needs(&["server"], &[])]
}

/// Generates clients from the server's OpenAPI documents, and runs them.
fn clients(_: &Parameters) -> Vec<Step> {
    let script = "tests/openapi/clients.py \"$SERVER/jindou\" --directory \"$OUT\"";
    let tools = [
        PYTHON,
        ("a JDK and Maven", "type javac mvn"),
        ("go", "type go"),
        ("npm", "type npm node"),
    ];
    let step = Step::new("clients", script, |log| line_with(log, "generated clients passed: "));
    vec![step.needs(&["server"], &tools)]
}

/// Builds for arm64, and runs both binaries on the oldest supported glibc.
fn platforms(parameters: &Parameters) -> Vec<Step> {
    if !is_published(parameters) {
        return Vec::new();
    }
    let glibc = |name, directory| {
        let script = format!("tests/guide/old_glibc.py \"{directory}/jindou\"");
        Step::new(name, &script, |log| line_with(log, "held: chat on glibc"))
            .needs(&[], &[ROOT, NAMESPACES, IPROUTE, PYTHON, MICROMAMBA])
    };
    let (compile, tools) = ("deploy/package/compile.sh arm64", [MICROMAMBA, BINUTILS]);
    let conformance = "tests/conformance/emulated.sh \"$ARM64/jindou\"";
    let compiles =
        |step: Step, inputs| Step { sources: Sources::Server, ..step.needs(inputs, &tools) };
    vec![
        compiles(libraries("arm64-libraries", compile), &[]),
        compiles(build("arm64", &format!("binary=$({compile})")), &["arm64-libraries"]),
        Step::new("emulation", conformance, |log| line_with(log, "conformance passed on arm64"))
            .needs(&["arm64"], &[MICROMAMBA, QEMU, PYTHON]),
        glibc("glibc-amd64", "$SERVER").needs(&["server"], &[]),
        glibc("glibc-arm64", "$ARM64").needs(&["arm64"], &[QEMU]),
    ]
}

/// The tarballs contain the manual, and `install.py` runs its commands.
fn packages(parameters: &Parameters) -> Vec<Step> {
    let command = "JINDOU_PACKAGES=$OUT deploy/package/build.sh";
    let pack = |script: String| {
        let script = format!("JINDOU_PACKAGES=$OUT deploy/package/client.sh\n{script}");
        Step::new("pack", &script, |log| line_with(log, "packed jindou "))
    };
    let npm = ("npm", "type npm node");
    let pack = if is_published(parameters) {
        pack(format!("{command} \"$ARM64/jindou\"\n{command} \"$SERVER/jindou\""))
            .needs(&["arm64"], &[QEMU])
    } else {
        pack(format!("JINDOU_GLIBC_MAX=2.36 {command} \"$SERVER/jindou\""))
    };
    let install = "tests/guide/install.py \"$PACK\"";
    let walk = "tests/guide/walk.py \"$PACK\"/jindou-*-image-amd64.tar.gz";
    let tools = [
        ("PyYAML", "python3 -c 'import yaml'"),
        ("nginx", "type nginx"),
        ("libnginx-mod-stream", "[ -e /usr/lib/nginx/modules/ngx_stream_module.so ]"),
        ("prometheus", "type prometheus"),
        ("chromium-headless-shell", "type chromium-headless-shell"),
        npm,
    ];
    let steps = [
        pack.needs(&["server"], &[BINUTILS, ("buildah", "type buildah"), npm]),
        Step::new("packages", install, |log| steps_through(log, "held: removed"))
            .needs(&["pack"], &[("mmdebstrap", "type mmdebstrap")]),
        Step::new("guide", walk, |log| steps_through(log, "held: the loss of a node"))
            .needs(&["pack"], &[NAMESPACES, IPROUTE])
            .needs(&[], &tools),
    ];
    steps.map(|step| Step { sources: Sources::All, ..step.needs(&[], &[ROOT, PYTHON]) }).into()
}

/// Cargo's profile flag, and the profile's directory.
fn profile(parameters: &Parameters) -> (&'static str, &'static str) {
    if parameters.is_dev { ("--profile dev", "debug") } else { ("--release", "release") }
}

/// Whether the steps build and test the binaries that are published.
fn is_published(parameters: &Parameters) -> bool {
    !parameters.is_short && !parameters.is_dev && parameters.binary.is_none()
}

/// The first half of a build. It only fills Cargo's cache.
fn libraries(name: &str, compile: &str) -> Step {
    Step::new(name, &format!("{compile} --lib"), |log| line_with(log, "Finished"))
}

/// Runs a script that sets `$binary`, and keeps that file as `jindou`.
fn build(name: &str, script: &str) -> Step {
    let script = format!(
        "{script}
cp \"$binary\" \"$OUT/jindou\"
echo \"SHA-256 $(sha256sum <\"$binary\" | cut -c-16)\""
    );
    Step::new(name, &script, |log| line_with(log, "SHA-256 "))
}

/// A script that runs a test target with a filter against the server.
fn cargo_test(parameters: &Parameters, settings: &str, target_and_filter: &str) -> String {
    let (flag, _) = profile(parameters);
    format!(
        "{settings} JINDOU_TEST_BINARY=$SERVER/jindou \
cargo test --locked {flag} --package jindou-tests --test {target_and_filter} -- --nocapture"
    )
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
