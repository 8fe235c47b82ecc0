//! The service's user, which a command started by root switches to.

use std::{
    ffi::CString,
    fs::{self, DirBuilder},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, chown},
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use nix::{
    errno::Errno,
    libc,
    sys::{
        prctl,
        stat::{Mode, umask},
    },
    unistd::{self, Gid, Group, Uid, User},
};

use super::unit::Unit;

/// From linux/capability.h.
const CAPABILITY_VERSION_3: u32 = 0x2008_0522;
const CAP_DAC_READ_SEARCH: u32 = 2;
/// The default of systemd.
const UMASK: u32 = 0o022;

pub(super) struct Account {
    user: User,
    supplementary_groups: Vec<Gid>,
    umask: u32,
}

impl Account {
    pub(super) fn of(unit: &Unit) -> anyhow::Result<Self> {
        let name = unit.user.as_deref().unwrap_or("root");
        let user = name
            .parse()
            .map_or_else(|_| User::from_name(name), |id| User::from_uid(Uid::from_raw(id)));
        let mut user = user?.with_context(|| format!("user {name} does not exist"))?;
        user.gid = unit.group.as_deref().map_or(Ok(user.gid), group_id)?;
        let groups = unit.supplementary_groups.iter().map(|name| group_id(name));
        let supplementary_groups = groups.collect::<Result<_, _>>()?;
        Ok(Self { user, supplementary_groups, umask: unit.umask.unwrap_or(UMASK) })
    }

    pub(super) fn home(&self) -> PathBuf {
        self.user.dir.clone()
    }

    /// Whether the user owns the path or a directory above it. Root must not write there, because
    /// the user can redirect it with a link.
    pub(super) fn controls(&self, path: &Path) -> bool {
        let path = std::path::absolute(path).unwrap_or_default();
        let mut found = path.ancestors().flat_map(|dir| [dir.symlink_metadata(), dir.metadata()]);
        found.any(|metadata| metadata.is_ok_and(|found| found.uid() == self.user.uid.as_raw()))
    }

    /// Makes the user the owner of a directory, which is created if it is missing.
    pub(super) fn give(&self, dir: &Path) -> io::Result<()> {
        // The user must be able to pass through new parents.
        umask(Mode::from_bits_truncate(UMASK));
        dir.parent().map_or(Ok(()), fs::create_dir_all)?;
        if !dir.exists() {
            DirBuilder::new().mode(0o700).create(dir)?;
        }
        chown(dir, Some(self.user.uid.as_raw()), Some(self.user.gid.as_raw()))
    }

    /// Switches to the user for good. With `reads_all`, this thread and those that it starts can
    /// still read every file, such as root's backups and key files. Child processes cannot.
    pub(super) fn switch(&self, reads_all: bool) -> anyhow::Result<()> {
        let User { name, uid, gid, .. } = &self.user;
        if uid.is_root() {
            return Ok(());
        }
        let mut groups = unistd::getgrouplist(&CString::new(name.as_str())?, *gid)?;
        groups.extend(&self.supplementary_groups);
        umask(Mode::from_bits_truncate(self.umask));
        prctl::set_keepcaps(reads_all)
            .and_then(|()| unistd::setgroups(&groups))
            .and_then(|()| unistd::setgid(*gid))
            .and_then(|()| unistd::setuid(*uid))
            // Root may lack the capability, as in a container.
            .and_then(|()| {
                set_capabilities(1 << CAP_DAC_READ_SEARCH).or_else(|_| set_capabilities(0))
            })
            .with_context(|| format!("failed to switch to user {name}"))
    }
}

fn group_id(name: &str) -> anyhow::Result<Gid> {
    if let Ok(id) = name.parse() {
        return Ok(Gid::from_raw(id));
    }
    Ok(Group::from_name(name)?.with_context(|| format!("group {name} does not exist"))?.gid)
}

/// Sets the effective and permitted capabilities. It fails for one that is not permitted now.
#[expect(unsafe_code, reason = "nix does not wrap capset")]
fn set_capabilities(mask: u32) -> nix::Result<()> {
    let (mut header, sets) = ([CAPABILITY_VERSION_3, 0], [mask, mask, 0, 0, 0, 0]);
    // SAFETY: the arrays have the layout of the call's header and its two sets, and outlive it.
    let result = unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), sets.as_ptr()) };
    Errno::result(result).map(drop)
}
