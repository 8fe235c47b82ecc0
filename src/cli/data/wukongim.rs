//! `jindou data delete-wukongim` (docs/migrate/import.md#one-node).

use std::{io::Write, path::Path};

use anyhow::{Context as _, ensure};
use jindou_import::conversion::Conversion;

pub(super) fn delete(
    data_dir: &Path,
    is_confirmed: bool,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let conversion = Conversion::of(data_dir);
    let hint = if conversion.as_ref().is_some_and(Conversion::is_pending) {
        "Let the node finish it first"
    } else {
        "Does this command have the node's --config?"
    };
    let conversion = conversion.filter(Conversion::is_finished).with_context(|| {
        format!("{} has no finished conversion; nothing was deleted. {hint}", data_dir.display())
    })?;
    conversion.old_dirs().iter().try_for_each(|dir| writeln!(out, "{}", dir.display()))?;
    if conversion.is_outdated()? {
        writeln!(
            out,
            "WuKongIM has run since the conversion. What it stored since is only in these files."
        )?;
    }
    ensure!(is_confirmed, "nothing was deleted; add --yes to delete the listed directories");
    conversion.delete_old_files()?;
    Ok(writeln!(out, "WuKongIM's files are deleted.")?)
}
