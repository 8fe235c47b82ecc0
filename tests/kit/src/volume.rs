//! A small ext4 file system on a loop device, for tests that fill, freeze or throttle a disk.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use nix::{
    errno::Errno,
    fcntl::{FallocateFlags, fallocate},
    sys::{
        stat::{major, minor},
        statvfs::statvfs,
    },
};

use crate::external_clients::tool;

const BLOCK_SIZE: u64 = 4096;

/// A mounted file system. Dropping it unmounts it and discards its contents.
#[derive(Debug)]
pub struct Volume {
    path: PathBuf,
}

impl Volume {
    /// Mounts a new file system of `size` bytes at `path`, which is created. The image is sparse, so an unused
    /// size costs nothing. Needs root.
    pub fn mount(path: &Path, size: u64) -> Self {
        fs::create_dir_all(path).unwrap();
        // The loop device keeps the image alive after it is unlinked, until the unmount.
        let image = tempfile::NamedTempFile::new_in(crate::scratch_dir()).unwrap();
        image.as_file().set_len(size).unwrap();
        // No blocks are reserved for root, so the file system is equally full for every user.
        let mut format = Command::new(tool("mkfs.ext4"));
        format.args(["-q", "-m0", "-b4096", "-Elazy_itable_init,lazy_journal_init"]);
        let mut mount = Command::new("mount");
        mount.args(["-t", "ext4", "-o", "loop,noinit_itable"]).arg(image.path()).arg(path);
        run(format.arg(image.path())).unwrap();
        run(&mut mount)
            .unwrap_or_else(|error| panic!("this test needs root to mount a file system: {error}"));
        Self { path: path.to_owned() }
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Bytes that can still be written.
    pub fn available(&self) -> u64 {
        let stats = statvfs(&self.path).unwrap();
        stats.blocks_available() * stats.fragment_size()
    }

    /// Grows or shrinks a filler file so that `leave_bytes` remain available, to within a few blocks.
    pub fn fill(&self, leave_bytes: u64) {
        let filler = File::options().create(true).append(true).open(self.filler()).unwrap();
        let size = filler.metadata().unwrap().len();
        let wanted = (size + self.available()).saturating_sub(leave_bytes);
        let wanted = wanted - wanted % BLOCK_SIZE;
        if wanted <= size {
            filler.set_len(wanted).unwrap();
        } else {
            let (offset, length) = (size.cast_signed(), (wanted - size).cast_signed());
            match fallocate(&filler, FallocateFlags::empty(), offset, length) {
                // Another writer took some of the space; ext4 keeps what it could allocate.
                Ok(()) | Err(Errno::ENOSPC) => {}
                Err(error) => panic!("cannot fill {}: {error}", self.path.display()),
            }
        }
        filler.sync_all().unwrap();
    }

    /// Gives back everything that [`Self::fill`] took.
    pub fn free(&self) {
        self.fill(u64::MAX);
    }

    /// Limits the writes per second of one process to this volume. Needs the cgroup I/O controller.
    pub fn throttle(&self, pid: u32, iops: u32) -> Throttle {
        let device = fs::metadata(&self.path).unwrap().dev();
        let (root, file, key) = if Path::new("/sys/fs/cgroup/blkio").exists() {
            ("/sys/fs/cgroup/blkio", "blkio.throttle.write_iops_device", "")
        } else {
            ("/sys/fs/cgroup", "io.max", "wiops=")
        };
        let group = Path::new(root).join(format!("jindou-test-{pid}"));
        fs::create_dir(&group).unwrap();
        let throttle = Throttle(group);
        let rule = format!("{}:{} {key}{iops}", major(device), minor(device));
        fs::write(throttle.0.join(file), rule).unwrap();
        fs::write(throttle.0.join("cgroup.procs"), pid.to_string()).unwrap();
        throttle
    }

    fn filler(&self) -> PathBuf {
        self.path.join(".filler")
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Lazily, because a node may still have files open.
        if let Err(error) = run(Command::new("umount").arg("--lazy").arg(&self.path)) {
            eprintln!("cannot unmount {}: {error}", self.path.display());
        }
    }
}

/// A cgroup with an I/O limit. Dropping it lifts the limit.
#[derive(Debug)]
pub struct Throttle(PathBuf);

impl Drop for Throttle {
    fn drop(&mut self) {
        for pid in fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default().lines() {
            let _ = fs::write(self.0.with_file_name("cgroup.procs"), pid);
        }
        if let Err(error) = fs::remove_dir(&self.0) {
            eprintln!("cannot remove {}: {error}", self.0.display());
        }
    }
}

fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}
