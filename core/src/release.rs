//! The compatibility versions of every release (decision 0014).
//!
//! Data of any release still opens, but a node shares a cluster only with [`PREVIOUS`]. The first
//! change after a release that needs a new version raises it in [`CURRENT`]; later changes share it.

/// The newest versions that a release reads and writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    pub name: &'static str,
    /// Commands in the Raft log, and envelopes between shards: see [`format`](mod@format).
    pub entry_format: u8,
    /// The handshake and frames of peer links.
    pub link_version: u8,
    /// The data directory (docs/internals/storage-formats.md).
    pub data_format: u32,
    /// The rows in backups; 0 if the release has no backups.
    pub record_version: u32,
}

impl Release {
    /// The versions of a data directory or backup that may contain this entry format.
    pub const fn storing(entry_format: u8) -> Self {
        if entry_format > PREVIOUS.entry_format { CURRENT } else { PREVIOUS }
    }
}

/// Oldest first. Releasing appends the values of [`CURRENT`]; rows never change.
#[rustfmt::skip]
pub const RELEASED: [Release; 5] = [
    Release { name: "6365441", entry_format: 2, link_version: 1, data_format: 2, record_version: 0 },
    Release { name: "6dab5f0", entry_format: 4, link_version: 1, data_format: 8, record_version: 0 },
    Release { name: "0.3.0", entry_format: 8, link_version: 3, data_format: 10, record_version: 1 },
    Release { name: "0.4.0", entry_format: 9, link_version: 3, data_format: 11, record_version: 1 },
    Release { name: "0.5.0", entry_format: 10, link_version: 3, data_format: 12, record_version: 2 },
];

/// The oldest release that a peer may run.
pub const PREVIOUS: Release = {
    let [.., last] = RELEASED;
    last
};

/// This build.
pub const CURRENT: Release =
    Release { name: "0.6.0", entry_format: 11, data_format: 13, record_version: 3, ..PREVIOUS };

/// Entry formats: one per feature up to 0.3.0, then one per release.
///
/// Peers run at least the previous release, so only newer commands and requests name a format. The
/// older formats below are those that code must still tell apart: the metadata group of a cluster
/// that was stopped in one of them has to work until it has raised the format.
pub mod format {
    pub const INITIAL: u8 = 1;
    /// Writes that take effect once, however often they are retried.
    pub const IDEMPOTENCY: u8 = 2;
    /// Lists in the metadata, such as the audit log.
    pub const METADATA_LISTS: u8 = 3;
    pub const COMPARE_AND_SWAP: u8 = 5;
    /// Clusters that were created in this format or later place their first replicas differently.
    pub const RELEASE_0_5: u8 = 10;
    /// Everything that the previous release understands.
    pub const RELEASED: u8 = super::PREVIOUS.entry_format;
    /// Everything that 0.6.0 adds.
    pub const RELEASE_0_6: u8 = 11;
    /// Not a format: marks what never leaves its node.
    pub const NODE_LOCAL: u8 = u8::MAX;
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Earlier releases raised a version for each feature.
    const FIRST_CHECKED: &str = "0.3.0";

    fn versions(release: &Release) -> [u32; 4] {
        let Release { name: _, entry_format, link_version, data_format, record_version } = *release;
        [entry_format.into(), link_version.into(), data_format, record_version]
    }

    /// Otherwise a node could not tell from a directory or a backup which entry format it contains.
    #[test]
    fn stored_versions_rise_with_the_entry_format() {
        let is_new = CURRENT.entry_format > PREVIOUS.entry_format;
        assert_eq!(CURRENT.data_format > PREVIOUS.data_format, is_new);
        assert_eq!(CURRENT.record_version > PREVIOUS.record_version, is_new);
    }

    #[test]
    fn each_version_rises_at_most_once_per_release() {
        let releases = RELEASED.iter().skip_while(|release| release.name != FIRST_CHECKED);
        let releases: Vec<&Release> = releases.chain([&CURRENT]).collect();
        assert!(releases.len() >= 2);
        for (older, newer) in releases.iter().zip(releases.iter().skip(1)) {
            for (old, new) in versions(older).into_iter().zip(versions(newer)) {
                assert!((old..=old + 1).contains(&new), "{older:?} is followed by {newer:?}");
            }
        }
    }
}
