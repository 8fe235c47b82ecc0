//! Writes the credential of local operators into the data directory. Releases without it ignore the
//! file.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write as _},
    net::SocketAddr,
    os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
};

use anyhow::Context as _;
use jindou_api::OperatorCredential;
use nix::libc::O_NOFOLLOW;

use crate::{config::Config, node::random};

const OWNER_ONLY: u32 = 0o600;

/// Replaces the credential, unless the API requires a manager token. Call it with the data
/// directory locked and `listener` bound, so that no other process can receive the new credential.
///
/// # Errors
/// The OS provides no randomness or no working directory.
pub(in crate::node) fn renew(
    config: &Config,
    listener: SocketAddr,
) -> anyhow::Result<Option<OperatorCredential>> {
    let random = random::seed().context("failed to read random bytes")?;
    let credential =
        OperatorCredential::new(listener, random, &std::path::absolute(&config.data_dir)?);
    if config.admission.requires_manager_token() {
        // A leftover file grants nothing.
        let _ = fs::remove_file(credential.file());
        return Ok(None);
    }
    if let Err(error) = write(&credential) {
        tracing::warn!(path = %credential.file().display(), %error, "failed to write the operator credential; administrative commands fail until a restart writes it, or managerToken is set");
    }
    Ok(Some(credential))
}

/// Overwrites the file in place, which also works on a full disk.
fn write(credential: &OperatorCredential) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create(true).mode(OWNER_ONLY).custom_flags(O_NOFOLLOW);
    let mut file = options.open(credential.file())?;
    file.set_permissions(Permissions::from_mode(OWNER_ONLY))?;
    let contents = credential.contents();
    file.write_all(contents.as_bytes())?;
    file.set_len(contents.len() as u64)
}
