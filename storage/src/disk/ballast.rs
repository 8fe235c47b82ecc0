//! A ballast file that reserves disk space in case another process fills the disk.
//!
//! Its blocks are allocated beyond its length of zero, so creating it writes no data and backups
//! copy none.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use nix::{
    fcntl::{FallocateFlags, fallocate},
    sys::statfs::{TMPFS_MAGIC, fstatfs},
};

use super::reserve::Space;

pub const BALLAST_FILE: &str = ".reserve";

pub struct Ballast {
    path: PathBuf,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// As the previous run left it.
    Unknown,
    Released,
    /// Also after a failure, so that it is not repeated at every poll.
    Allocated {
        size: u64,
    },
}

impl Ballast {
    pub fn new(data_dir: &Path) -> Self {
        Self { path: data_dir.join(BALLAST_FILE), state: State::Unknown }
    }

    /// Releases the space when it is needed, and allocates it when that cannot make the node low.
    /// Returns whether it tried either.
    pub fn adjust(&mut self, space: Space) -> bool {
        let before = self.state;
        let size = match before {
            State::Unknown | State::Released => 0,
            State::Allocated { size } => size,
        };
        if space.free < space.ballast {
            self.release();
        } else if size < space.ballast && space.free >= space.resume_at() + space.ballast {
            self.state = State::Allocated { size: space.ballast };
            if let Err(error) = self.allocate(space.ballast) {
                tracing::warn!(path = %self.path.display(), %error, "failed to allocate ballast file");
            }
        }
        self.state != before
    }

    /// Deletes the file, unless that has been tried since the last allocation.
    pub fn release(&mut self) {
        if self.state == State::Released {
            return;
        }
        self.state = State::Released;
        let path = self.path.display();
        match fs::remove_file(&self.path) {
            Ok(()) => tracing::warn!(%path, "deleted ballast file to free disk space"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::error!(%path, %error, "failed to delete ballast file"),
        }
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        let file = File::options().create(true).append(true).open(&self.path)?;
        // On tmpfs it would occupy memory.
        if fstatfs(&file)?.filesystem_type() != TMPFS_MAGIC {
            fallocate(&file, FallocateFlags::FALLOC_FL_KEEP_SIZE, 0, size.cast_signed())?;
        }
        Ok(())
    }
}
