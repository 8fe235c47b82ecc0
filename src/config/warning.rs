//! Configuration warnings: no configured value is ignored silently (G20).

use std::{fmt, path::PathBuf};

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// The default of `profile: closed`.
    Profile,
    /// Computed from other values because it was left empty.
    Derived,
    /// The configuration file.
    File(PathBuf),
    /// This environment variable.
    Variable(String),
    /// This command-line flag.
    Flag(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::Profile => f.write_str("profile: closed"),
            Origin::Derived => f.write_str("derived"),
            Origin::File(path) => write!(f, "{}", path.display()),
            Origin::Variable(name) => f.write_str(name),
            Origin::Flag(name) => f.write_str(name),
        }
    }
}

/// A warning to log at startup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigWarning {
    /// An unknown key in the file.
    #[error("{origin}: unknown key `{name}` is ignored{hint}")]
    UnknownKey {
        /// As written, dotted.
        name: String,
        /// The file.
        origin: Origin,
        /// A key of similar name, as `, did you mean …?`, or empty.
        hint: String,
    },
    /// A `WK_` variable that sets no key.
    #[error("unknown environment variable {name} is ignored{hint}")]
    UnknownVariable {
        /// Its name.
        name: String,
        /// A variable of similar name, as `, did you mean …?`, or empty.
        hint: String,
    },
    /// An invalid value that was replaced by a fallback.
    #[error("{key} = {input:?} from {origin} is invalid ({reason}); using {fallback:?}")]
    InvalidValue {
        key: &'static str,
        /// The configured value, redacted if secret.
        input: String,
        /// Its source.
        origin: Origin,
        /// Why it is invalid.
        reason: String,
        /// The value used instead.
        fallback: String,
    },
    /// An invalid list item; the remaining items are used.
    #[error("{key}: item {item:?} is skipped ({reason})")]
    Skipped {
        key: &'static str,
        /// The item, masked for secrets.
        item: String,
        /// Why it is invalid.
        reason: String,
    },
    /// A variable named after a section hides that section of the file, as in v2.2.5.
    #[error(
        "{variable} hides the whole `{group}` section of the file (only variables for its individual keys apply); unset it"
    )]
    Hidden {
        variable: String,
        /// The hidden section.
        group: String,
    },
    /// A known key that has no effect.
    #[error("{key} from {origin} has no effect ({reason})")]
    NoEffect {
        /// The documented key name.
        key: String,
        /// Its source.
        origin: Origin,
        reason: &'static str,
    },
    /// A key for a v2.2.5 feature that is not implemented.
    #[error("{key} from {origin} is not implemented in this version and has no effect")]
    Unimplemented {
        key: &'static str,
        /// Its source.
        origin: Origin,
    },
    /// The file is missing and `--ignoreMissingConfig` is set.
    #[error("{} not found; using settings from the environment", .0.display())]
    NoFile(PathBuf),
    /// A value that is unusable, or was replaced because of another setting or a limit.
    #[error("{0}")]
    Ignored(String),
    /// A value that is used, but is probably a mistake.
    #[error("{0}")]
    Conflict(String),
}

impl ConfigWarning {
    /// Whether the operator requested this behaviour, so that it is only informational.
    pub fn is_expected(&self) -> bool {
        matches!(self, Self::NoFile(_))
    }

    /// Whether a configured value does not take effect, which fails `jindou config`.
    pub fn ignores_value(&self) -> bool {
        !matches!(self, Self::NoFile(_) | Self::Conflict(_))
    }
}
