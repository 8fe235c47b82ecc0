//! Selects the I/O driver: io_uring if available, otherwise epoll.
//!
//! io_uring fails with EPERM under the default Docker and containerd seccomp profiles or
//! `kernel.io_uring_disabled=2`, and with ENOSYS on old kernels. Both drivers are fully supported;
//! epoll uses about 1.2–1.35 times the CPU per request.

use std::{fmt, io, str::FromStr};

use crate::runtime::uring_size::UringSize;

/// The setting `driver`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DriverChoice {
    /// io_uring if the probe succeeds, else epoll.
    #[default]
    Auto,
    /// io_uring; startup fails if it is unavailable.
    IoUring,
    Epoll,
}

impl FromStr for DriverChoice {
    type Err = ProbeError;

    /// `auto`, `io_uring` or `epoll`; empty is `auto`.
    fn from_str(text: &str) -> Result<Self, ProbeError> {
        match text.to_ascii_lowercase().as_str() {
            "" | "auto" => Ok(Self::Auto),
            "io_uring" | "iouring" | "uring" => Ok(Self::IoUring),
            "epoll" => Ok(Self::Epoll),
            _ => Err(ProbeError::Unknown(text.to_owned())),
        }
    }
}

/// The driver in use, which is the same for all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverKind {
    IoUring,
    Epoll,
}

impl fmt::Display for DriverKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::IoUring => "io_uring",
            Self::Epoll => "epoll",
        })
    }
}

/// The result of [`probe`], for logs and metrics.
#[derive(Debug)]
pub struct Probe {
    /// The driver to use.
    pub kind: DriverKind,
    /// The io_uring size available to each shard.
    pub ring: UringSize,
    /// Why io_uring is not used, when `auto` chose epoll.
    pub reason: Option<String>,
}

/// A failure to select a driver.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// The setting is invalid.
    #[error("unknown driver {0:?}: auto, io_uring or epoll")]
    Unknown(String),
    /// io_uring is required but unavailable.
    #[error("io_uring is configured but unavailable: {0}")]
    Unavailable(String),
}

/// Tries to create the rings of all shards, unless epoll is configured.
pub fn probe(choice: DriverChoice, shard_count: u16) -> Result<Probe, ProbeError> {
    let found = match choice {
        DriverChoice::Epoll => {
            return Ok(Probe { kind: DriverKind::Epoll, ring: UringSize::default(), reason: None });
        }
        DriverChoice::Auto | DriverChoice::IoUring => try_io_uring(choice, shard_count),
    };
    match (found, choice) {
        (Ok(ring), _) => Ok(Probe { kind: DriverKind::IoUring, ring, reason: None }),
        (Err(reason), DriverChoice::IoUring) => Err(ProbeError::Unavailable(reason)),
        (Err(reason), DriverChoice::Auto | DriverChoice::Epoll) => {
            Ok(Probe { kind: DriverKind::Epoll, ring: UringSize::default(), reason: Some(reason) })
        }
    }
}

fn try_io_uring(choice: DriverChoice, shard_count: u16) -> Result<UringSize, String> {
    let ring = UringSize::find(shard_count).map_err(|error| explain(&error))?;
    // monoio's own check: the operations that it uses, and its variable for forcing epoll.
    if choice == DriverChoice::Auto && !monoio::utils::detect_uring() {
        return Err("the kernel lacks required io_uring operations".to_owned());
    }
    Ok(ring)
}

fn explain(error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(libc::EPERM | libc::EACCES) => {
            format!("forbidden by a seccomp profile or kernel.io_uring_disabled ({error})")
        }
        Some(libc::ENOSYS) => format!("not supported by this kernel ({error})"),
        Some(libc::ENOMEM) => format!(
            "cannot allocate io_uring rings, which count as locked memory before Linux 5.12: raise the limit \
             (ulimit -l, LimitMEMLOCK=) ({error})"
        ),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn the_setting_has_three_values() {
        assert_eq!("auto".parse::<DriverChoice>().unwrap(), DriverChoice::Auto);
        assert_eq!("epoll".parse::<DriverChoice>().unwrap(), DriverChoice::Epoll);
        assert_eq!("io_uring".parse::<DriverChoice>().unwrap(), DriverChoice::IoUring);
        assert!("kqueue".parse::<DriverChoice>().is_err());
    }

    #[test]
    fn epoll_is_never_probed() {
        let probe = probe(DriverChoice::Epoll, 1).unwrap();
        assert_eq!(probe.kind, DriverKind::Epoll);
        assert_eq!(probe.reason, None);
    }

    #[test]
    fn auto_always_finds_a_driver() {
        let probe = probe(DriverChoice::Auto, 1).unwrap();
        assert_eq!(probe.kind == DriverKind::Epoll, probe.reason.is_some());
    }
}
