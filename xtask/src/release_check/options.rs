//! The command line of `release-check`.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::PathBuf,
};

use anyhow::{Context, Result, bail, ensure};

pub(super) const SOAK_MINUTES: u32 = 45;

pub(super) const USAGE: &str = "\
usage: cargo xtask release-check [OPTION]... [STEP]...

Runs all steps, or the named ones and the builds that they need. `seeds` selects `seeds-1`, `seeds-2`
and so on. A step that has passed with the same inputs is not repeated. docs/internals/releasing.md
lists the steps.

--again          repeat the selected steps
--soak MINUTES   soak for longer than 45 minutes

These options make checks cheaper. The table marks the affected results as reduced.

--short          run 100 seeds, 10 large ones, one fault scenario, one soak round and one overload
                 workload, and skip the goodput and profile optimization
--dev            build with the dev profile
--binary FILE    test this server instead of building one
--previous FILE  upgrade from this server instead of building the previous release";

#[derive(Default)]
pub(super) struct Options {
    /// The selected steps. Empty selects all.
    pub(super) names: Vec<String>,
    pub(super) repeats_passes: bool,
    pub(super) parameters: Parameters,
}

/// The options that change what a check runs. The default is the full release check.
#[derive(Default)]
pub(super) struct Parameters {
    pub(super) is_short: bool,
    pub(super) is_dev: bool,
    pub(super) binary: Option<Binary>,
    pub(super) previous: Option<Binary>,
    pub(super) soak_minutes: Option<u32>,
}

/// A prebuilt server.
pub(super) struct Binary {
    path: PathBuf,
    content_hash: u64,
}

impl Options {
    pub(super) fn parse(mut args: impl Iterator<Item = String>) -> Result<Self> {
        let mut options = Self::default();
        while let Some(arg) = args.next() {
            let mut binary = || Binary::open(&args.next().context("missing FILE")?).map(Some);
            match arg.as_str() {
                "--again" => options.repeats_passes = true,
                "--short" => options.parameters.is_short = true,
                "--dev" => options.parameters.is_dev = true,
                "--binary" => options.parameters.binary = binary()?,
                "--previous" => options.parameters.previous = binary()?,
                "--soak" => {
                    let minutes = args.next().and_then(|text| text.parse().ok());
                    ensure!(
                        minutes >= Some(SOAK_MINUTES),
                        "--soak needs {SOAK_MINUTES} minutes or more"
                    );
                    options.parameters.soak_minutes = minutes;
                }
                name if !name.starts_with('-') => options.names.push(arg),
                _ => bail!("unknown option: {arg}"),
            }
        }
        Ok(options)
    }
}

impl Binary {
    fn open(path: &str) -> Result<Self> {
        let content = fs::read(path).with_context(|| format!("failed to read {path}"))?;
        Ok(Self { path: fs::canonicalize(path)?, content_hash: hash(&content) })
    }

    /// A shell assignment of the path. The comment makes the script, which is the key of a stored
    /// pass, differ when the file's content does.
    pub(super) fn assign_to(&self, variable: &str) -> String {
        let path = self.path.to_string_lossy().replace('\'', r"'\''");
        format!("{variable}='{path}' # content {:016x}", self.content_hash)
    }
}

/// May change with the toolchain, which only causes checks to be repeated.
pub(super) fn hash(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
