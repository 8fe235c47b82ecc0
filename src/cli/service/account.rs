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

use super::{ownership::Owner, unit::Unit};

/// From linux/capability.h.
const CAPABILITY_VERSION_3: u32 = 0x2008_0522;
pub(super) const CAP_DAC_OVERRIDE: u32 = 1;
pub(super) const CAP_DAC_READ_SEARCH: u32 = 2;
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

    /// The user `name`, or the one with `ids`. It keeps the container's `HOME` and `group_add`.
    pub(super) fn in_container(name: &str, ids: Option<(u32, u32)>) -> anyhow::Result<Self> {
        let mut user =
            User::from_name(name)?.with_context(|| format!("user {name} does not exist"))?;
        if let Some((uid, gid)) = ids {
            (user.uid, user.gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
        }
        user.dir = std::env::var_os("HOME").map_or(user.dir, PathBuf::from);
        let mut supplementary_groups = unistd::getgroups()?;
        supplementary_groups.retain(|group| group.as_raw() != 0);
        Ok(Self { user, supplementary_groups, umask: UMASK })
    }

    pub(super) fn owner(&self) -> Owner {
        Owner { uid: self.user.uid.as_raw(), gid: self.user.gid.as_raw() }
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

    /// Switches to the user for good. This thread and those that it starts keep the first of
    /// `capabilities` that root has, to read root's backups and key files. Child processes do not.
    pub(super) fn switch(&self, capabilities: &[u32]) -> anyhow::Result<()> {
        let User { name, uid, gid, .. } = &self.user;
        if uid.is_root() {
            return Ok(());
        }
        let mut groups = unistd::getgrouplist(&CString::new(name.as_str())?, *gid)?;
        groups.extend(&self.supplementary_groups);
        umask(Mode::from_bits_truncate(self.umask));
        prctl::set_keepcaps(!capabilities.is_empty())
            .and_then(|()| unistd::setgroups(&groups))
            .and_then(|()| unistd::setgid(*gid))
            .and_then(|()| unistd::setuid(*uid))
            .and_then(|()| {
                let keeps_one = capabilities.iter().any(|bit| set_capabilities(1 << bit).is_ok());
                if keeps_one { Ok(()) } else { set_capabilities(0) }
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
