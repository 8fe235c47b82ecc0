//! Reads secrets from the files that `*_FILE` variables name
//! (docs/operate/secrets.md#secret-files).

use std::{
    env,
    ffi::OsString,
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use jindou_core::util::{secret::trim_newline, text_file};

use crate::config::current_user;

/// Turns the name of a variable into the name of its file variable.
pub(in crate::config) const SUFFIX: &str = "_FILE";
/// Enough for thousands of manager users.
const SIZE_MAX: u64 = 1 << 20;

/// A secret that is configured but unusable.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{name}: {fault}")]
pub struct SecretError {
    /// The variable or setting.
    name: String,
    fault: Fault,
}

/// Messages omit the path, because it may be a secret that was put into the wrong variable.
#[derive(Clone, Debug, thiserror::Error)]
pub(in crate::config) enum Fault {
    #[error("cannot read the file: {0}")]
    Unreadable(String),
    /// An absolute path that gives this error is not a misplaced secret.
    #[error("user {user} has no permission to read {path}")]
    Denied { user: String, path: String },
    #[error("the file is larger than 1 MiB")]
    TooLarge,
    #[error("the file is empty")]
    Empty,
    #[error("the value is not UTF-8 text")]
    NotText,
    #[error("the value contains only whitespace")]
    Blank,
    #[error("the file must contain an http:// or https:// URL")]
    NotUrl,
    #[error("a token must be one line without surrounding spaces, to fit in an HTTP header")]
    NotToken,
    #[error("{0} is also set; use only one of them")]
    Conflict(String),
    #[error("{0} must also be set")]
    Requires(&'static str),
}

impl Fault {
    pub(in crate::config) fn of(self, name: impl Into<String>) -> SecretError {
        SecretError { name: name.into(), fault: self }
    }
}

/// Returns the contents without a byte order mark or trailing line endings.
pub(super) fn read(path: &Path) -> Result<String, Fault> {
    let unreadable = |error: io::Error| {
        if error.kind() == io::ErrorKind::PermissionDenied {
            let path = if path.is_absolute() { path } else { Path::new("the file") };
            return Fault::Denied { user: current_user(), path: path.display().to_string() };
        }
        Fault::Unreadable(error.to_string())
    };
    let mut file = File::open(path).map_err(unreadable)?.take(SIZE_MAX + 1);
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).map_err(unreadable)?;
    if file.limit() == 0 {
        return Err(Fault::TooLarge);
    }
    let text = text_file::decode(&bytes).map_err(|_| Fault::NotText)?;
    let text = trim_newline(&text);
    if text.trim().is_empty() { Err(Fault::Empty) } else { Ok(text.to_owned()) }
}

/// Reads the secret of a subcommand from the file that `flag` names.
pub(crate) fn secret_from_file(flag: &str, path: &Path) -> Result<String, SecretError> {
    read(path).map_err(|fault| fault.of(flag))
}

/// Reads the secret of a subcommand from the variable `name` or the file that `name_FILE` names.
pub(crate) fn secret_variable(name: &str) -> Result<Option<String>, SecretError> {
    let file_name = format!("{name}{SUFFIX}");
    let get = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
    match (get(name).map(OsString::into_string), get(&file_name)) {
        (None, None) => Ok(None),
        (Some(Ok(text)), None) => Ok(Some(trim_newline(&text).to_owned())),
        (Some(Err(_)), None) => Err(Fault::NotText.of(name)),
        (None, Some(path)) => read(path.as_ref()).map(Some).map_err(|fault| fault.of(file_name)),
        (Some(_), Some(_)) => Err(Fault::Conflict(name.to_owned()).of(file_name)),
    }
}
