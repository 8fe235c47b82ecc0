//! A deleted file stays on disk until its last descriptor is closed. The kernel's list of them covers
//! every holder, including the caches of libraries.

use std::{fs, io, os::unix::ffi::OsStrExt as _, path::Path};

use super::{Pacer, Result};

/// Waits until the files below `directories` that are deleted now have been closed. `release` is
/// called before each check.
pub(super) fn await_closed<'a>(
    directories: impl Iterator<Item = &'a Path>,
    pacer: &Pacer,
    release: impl Fn() -> Result<()>,
) -> Result<()> {
    let directories = directories.map(fs::canonicalize).collect::<io::Result<Vec<_>>>()?;
    let links = match fs::read_dir("/proc/self/fd") {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return release(),
        links => links?,
    };
    for link in links {
        pacer.on_row(0)?;
        let link = link?.path();
        if let Ok(file) = fs::read_link(&link)
            && file.as_os_str().as_bytes().ends_with(b" (deleted)")
            && directories.iter().any(|directory| file.starts_with(directory))
        {
            pacer.wait_for("deleted files to be closed", || {
                release().map(|()| !fs::read_link(&link).is_ok_and(|now| now == file))
            })?;
        }
    }
    Ok(())
}
