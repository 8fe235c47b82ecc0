//! A port's idle keep-alive connections on all shards, in the order in which they are evicted.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    os::fd::RawFd,
};

use crate::{
    admission::Permit,
    sys::{self, Direction},
};

/// Holds the connections' permits, so that an eviction makes room at once.
#[derive(Debug, Default)]
pub(crate) struct IdleList {
    last_key: u64,
    entries: BTreeMap<u64, (RawFd, Permit)>,
    by_address: BTreeSet<(IpAddr, u64)>,
}

impl IdleList {
    /// `fd` must stay open until the returned key is passed to [`Self::remove`].
    pub(crate) fn push(&mut self, fd: RawFd, permit: Permit) -> u64 {
        self.last_key += 1;
        self.by_address.extend(permit.address().map(|address| (address, self.last_key)));
        self.entries.insert(self.last_key, (fd, permit));
        self.last_key
    }

    /// `None` if the connection was evicted.
    pub(crate) fn remove(&mut self, key: u64) -> Option<(RawFd, Permit)> {
        let (fd, permit) = self.entries.remove(&key)?;
        if let Some(address) = permit.address() {
            self.by_address.remove(&(address, key));
        }
        Some((fd, permit))
    }

    /// Closes the oldest connection, of all or of one address. Returns whether there was one.
    pub(crate) fn evict(&mut self, address: Option<IpAddr>) -> bool {
        let oldest = match address {
            Some(ip) => self.by_address.range((ip, 0)..(ip, u64::MAX)).next().map(|(_, key)| *key),
            None => self.entries.keys().next().copied(),
        };
        let Some((fd, _permit)) = oldest.and_then(|key| self.remove(key)) else { return false };
        sys::shutdown(&fd, Direction::Both);
        true
    }
}
