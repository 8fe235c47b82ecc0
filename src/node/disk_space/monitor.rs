//! Polls free space on a thread of its own, so that a hung disk cannot block a shard.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    thread,
    time::Duration,
};

use jindou_storage::{
    Storage, Volume,
    disk::{ballast::Ballast, reserve::Space},
};

use crate::{config::Config, node::health::NodeHealth};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(in crate::node) struct Monitor {
    data_dir: PathBuf,
    reserve: Option<u64>,
    health: Arc<NodeHealth>,
    ballast: Ballast,
    space: Space,
}

impl Monitor {
    /// Call before the storage is opened: on a low disk this frees the ballast for the recovery.
    pub(in crate::node) fn new(config: &Config, health: Arc<NodeHealth>) -> Self {
        let mut monitor = Self {
            data_dir: config.data_dir.clone(),
            reserve: config.storage.disk_reserve,
            health,
            ballast: Ballast::new(&config.data_dir),
            space: Space::default(),
        };
        // Before the first start there is no directory to measure.
        if monitor.measure().is_ok() && monitor.space.is_low {
            monitor.ballast.release();
        }
        monitor
    }

    /// Call once the storage is open. Polls now, and then until the process exits.
    pub(in crate::node) fn start(mut self, storage: &Storage) -> io::Result<()> {
        self.space.partition_count = storage.partition_count();
        let (log, backfill) = (storage.log(), storage.index_backfill());
        let mut has_failed = false;
        let mut poll = move || match self.poll() {
            Ok(()) => {
                has_failed = false;
                log.set_size_max(self.space.log_size_max());
                backfill.set_free_min(self.space.resume_at());
                self.space.poll_interval()
            }
            Err(error) => {
                if !std::mem::replace(&mut has_failed, true) {
                    tracing::warn!(%error, "failed to measure free disk space");
                }
                RETRY_INTERVAL
            }
        };
        let mut interval = poll();
        thread::Builder::new().name("disk-space".into()).spawn(move || {
            loop {
                thread::sleep(interval);
                interval = poll();
            }
        })?;
        Ok(())
    }

    fn poll(&mut self) -> io::Result<()> {
        self.measure()?;
        if self.ballast.adjust(self.space) {
            self.measure()?;
        }
        self.health.disk_space.set_space(self.space);
        Ok(())
    }

    fn measure(&mut self) -> io::Result<()> {
        let (volume, health) = (Volume::of(&self.data_dir)?, &self.health);
        health.volume_size.store(volume.size, Ordering::Relaxed);
        health.volume_free.store(volume.free, Ordering::Relaxed);
        let space = self.space.next(volume, self.reserve, health.disk_size.load(Ordering::Relaxed));
        let (path, free_mib) = (self.data_dir.display(), space.free >> 20);
        if space.is_low && !self.space.is_low {
            let (reserve_mib, resume_mib) = (space.reserve >> 20, space.resume_at() >> 20);
            tracing::error!(%path, free_mib, reserve_mib, resume_mib, "disk reserve reached");
        } else if self.space.is_low && !space.is_low {
            tracing::info!(%path, free_mib, "disk space recovered");
        }
        self.space = space;
        Ok(())
    }
}
