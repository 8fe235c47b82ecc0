//! Connection limits: per node, per client address and by available file descriptors.

use std::{
    collections::HashMap,
    net::IpAddr,
    os::fd::{AsRawFd, RawFd},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use jindou_core::protocol::cidr::{CidrSet, client_prefix};

use crate::idle_list::IdleList;

/// Minimum interval between warnings about the same limit.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Idle connections that are closed when a new one gets a reserved descriptor.
const FD_EVICTION_COUNT: usize = 32;

/// Enforces a node's connection limits. Shared by all shards, because SO_REUSEPORT spreads one
/// address's connections across them. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Admission(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    total_max: usize,
    per_address: PerAddressLimit,
    descriptors: FdLimit,
    total: AtomicUsize,
    by_address: Mutex<HashMap<IpAddr, usize>>,
    /// Locked before `by_address`.
    idle: Mutex<IdleList>,
    /// When each kind of rejection was last logged.
    last_logged: Mutex<HashMap<AdmissionError, Instant>>,
}

/// The per-address connection limit. IPv6 addresses are grouped by /64, the usual allocation for
/// one customer.
#[derive(Clone, Debug, Default)]
pub struct PerAddressLimit {
    /// 0 means unlimited.
    pub max: usize,
    /// Connections from these proxies count against the client address, once it is known.
    pub trusted_proxies: Option<CidrSet>,
}

/// Reserves file descriptors for uses other than connections.
///
/// The kernel allocates the lowest free descriptor. Keeping connections below a threshold therefore
/// reserves all descriptors above it, whatever else is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct FdLimit {
    /// The open file limit ([`crate::raise_open_files`]).
    pub limit: u64,
    /// Descriptors unavailable to connections.
    pub reserved: u64,
}

impl FdLimit {
    /// No descriptors are reserved.
    pub const ALL: Self = Self { limit: u64::MAX, reserved: 0 };

    fn allow(self, fd: RawFd) -> bool {
        u64::try_from(fd).is_ok_and(|fd| fd < self.limit.saturating_sub(self.reserved))
    }
}

/// The limit that rejected a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub(crate) enum AdmissionError {
    /// The node's connection limit.
    #[error("limits.connectionMax reached ({0} connections)")]
    Total(usize),
    /// The per-address limit.
    #[error("limits.connectionPerIpMax reached ({0} connections from one address)")]
    Address(usize),
    /// Only reserved descriptors remain.
    #[error(
        "open file limit of {} reached ({} reserved for storage, peers and logging); raise the limit (ulimit -n, systemd LimitNOFILE= or container ulimits) and restart",
        .0.limit, .0.reserved
    )]
    Descriptors(FdLimit),
}

/// Counts one connection against the limits until dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    inner: Arc<Inner>,
    /// `None` if there is no per-address limit or the client address is not yet known.
    address: Option<Box<IpAddr>>,
}

impl Admission {
    /// A limit of 0 means unlimited.
    pub fn new(total_max: usize, per_address_max: usize) -> Self {
        let per_address = PerAddressLimit { max: per_address_max, trusted_proxies: None };
        Self::with_fd_limit(FdLimit::ALL, total_max, per_address)
    }

    /// Like [`Self::new`], with a file descriptor reserve.
    pub fn with_fd_limit(
        descriptors: FdLimit,
        total_max: usize,
        per_address: PerAddressLimit,
    ) -> Self {
        Self(Arc::new(Inner {
            total_max,
            per_address,
            descriptors,
            total: AtomicUsize::new(0),
            by_address: Mutex::default(),
            idle: Mutex::default(),
            last_logged: Mutex::default(),
        }))
    }

    /// The number of outstanding permits.
    pub fn count(&self) -> usize {
        self.0.total.load(Ordering::Relaxed)
    }

    pub(crate) fn idle(&self) -> MutexGuard<'_, IdleList> {
        lock(&self.0.idle)
    }

    /// Acquires a permit. At a limit, evicts an idle connection, or else logs a rate-limited warning
    /// and returns `None`.
    pub(crate) fn admit(&self, socket: &impl AsRawFd, address: IpAddr) -> Option<Permit> {
        self.0.with_eviction(address, || self.try_acquire(socket.as_raw_fd(), address))
    }

    /// Like a connection from `address`, but without a socket: for a request that a proxy forwards.
    /// It counts until the result is dropped.
    pub fn admit_forwarded(&self, address: IpAddr) -> Option<impl Sized + use<>> {
        let taken = self.try_acquire(0, address);
        taken.map_err(|rejection| self.0.log_rejection(rejection, address)).ok()
    }

    fn try_acquire(&self, fd: RawFd, address: IpAddr) -> Result<Permit, AdmissionError> {
        let inner = &self.0;
        if !inner.descriptors.allow(fd) {
            return Err(AdmissionError::Descriptors(inner.descriptors));
        }
        let before = inner.total.fetch_add(1, Ordering::Relaxed);
        let mut permit = Permit { inner: Arc::clone(inner), address: None };
        if inner.total_max > 0 && before >= inner.total_max {
            return Err(AdmissionError::Total(inner.total_max));
        }
        if !permit.is_trusted_proxy(address) {
            permit.count(address)?;
        }
        Ok(permit)
    }
}

impl Permit {
    /// Whether the connection may use this descriptor.
    pub(crate) fn allows(&self, fd: RawFd) -> bool {
        self.inner.descriptors.allow(fd)
    }

    pub(crate) fn is_trusted_proxy(&self, address: IpAddr) -> bool {
        let proxies = self.inner.per_address.trusted_proxies.as_ref();
        proxies.is_some_and(|proxies| proxies.contains(address))
    }

    /// Counts the connection against the client address reported by a proxy. Logs and returns
    /// `false` if that address is at its limit.
    pub(crate) fn count_for(&mut self, client: IpAddr) -> bool {
        Arc::clone(&self.inner).with_eviction(client, || self.count(client)).is_some()
    }

    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.address.as_deref().copied()
    }

    fn count(&mut self, address: IpAddr) -> Result<(), AdmissionError> {
        let max = self.inner.per_address.max;
        if max == 0 || self.address.is_some() {
            return Ok(());
        }
        let address = client_prefix(address);
        let mut by_address = lock(&self.inner.by_address);
        let count = by_address.entry(address).or_default();
        if *count >= max {
            return Err(AdmissionError::Address(max));
        }
        *count += 1;
        self.address = Some(Box::new(address));
        Ok(())
    }
}

impl Inner {
    /// Retries, because another shard may take the room that an eviction made.
    fn with_eviction<T>(
        &self,
        address: IpAddr,
        mut acquire: impl FnMut() -> Result<T, AdmissionError>,
    ) -> Option<T> {
        let evict = |address| lock(&self.idle).evict(address);
        let rejection = loop {
            match acquire() {
                Ok(acquired) => return Some(acquired),
                Err(AdmissionError::Total(_)) if evict(None) => {}
                Err(AdmissionError::Address(_)) if evict(Some(client_prefix(address))) => {}
                Err(rejection) => break rejection,
            }
        };
        // This connection cannot change its descriptor, but the next ones get the freed ones.
        if matches!(rejection, AdmissionError::Descriptors(_)) {
            for _ in 0..FD_EVICTION_COUNT {
                evict(None);
            }
        }
        self.log_rejection(rejection, address);
        None
    }

    fn log_rejection(&self, rejection: AdmissionError, address: IpAddr) {
        let now = Instant::now();
        let mut last_logged = lock(&self.last_logged);
        if last_logged.get(&rejection).is_some_and(|at| now.duration_since(*at) < LOG_INTERVAL) {
            return;
        }
        last_logged.insert(rejection, now);
        drop(last_logged);
        tracing::warn!(%address, reason = %rejection, "rejecting connections");
    }
}

/// Ignores poisoning: the maps are consistent after every statement.
fn lock<T>(map: &Mutex<T>) -> MutexGuard<'_, T> {
    map.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.inner.total.fetch_sub(1, Ordering::Relaxed);
        if let Some(address) = &self.address {
            let mut by_address = lock(&self.inner.by_address);
            if let Some(count) = by_address.get_mut(address.as_ref()) {
                *count -= 1;
                if *count == 0 {
                    by_address.remove(address.as_ref());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{io::Read as _, os::unix::net::UnixStream};

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn dropping_permit_frees_capacity() {
        let admission = Admission::new(2, 0);
        let one = admission.try_acquire(3, ip("10.0.0.1")).unwrap();
        let _two = admission.try_acquire(3, ip("10.0.0.1")).unwrap();
        assert!(admission.try_acquire(3, ip("10.0.0.2")).is_err());
        assert_eq!(admission.count(), 2);
        drop(one);
        assert!(admission.try_acquire(3, ip("10.0.0.2")).is_ok());
    }

    #[test]
    fn per_address_limit_is_enforced() {
        let admission = Admission::new(0, 2);
        let held: Vec<_> = (0..2).map(|_| admission.try_acquire(3, ip("10.0.0.1"))).collect();
        assert!(admission.try_acquire(3, ip("10.0.0.1")).is_err());
        assert!(admission.try_acquire(3, ip("::ffff:10.0.0.1")).is_err());
        assert!(admission.try_acquire(3, ip("10.0.0.2")).is_ok());
        drop(held);
        assert!(admission.try_acquire(3, ip("10.0.0.1")).is_ok());
        assert_eq!(admission.count(), 0);
    }

    #[test]
    fn ipv6_addresses_are_grouped_by_prefix() {
        let admission = Admission::new(0, 1);
        let _held = admission.try_acquire(3, ip("2001:db8::1")).unwrap();
        assert!(admission.try_acquire(3, ip("2001:db8::ffff:2")).is_err());
        assert!(admission.try_acquire(3, ip("2001:db8:0:1::1")).is_ok());
    }

    #[test]
    fn proxied_connections_count_against_client_address() {
        let per_address = PerAddressLimit { max: 1, trusted_proxies: Some(CidrSet::default()) };
        let admission = Admission::with_fd_limit(FdLimit::ALL, 0, per_address);
        let mut held: Vec<_> =
            (0..3).map(|_| admission.try_acquire(3, ip("10.0.0.1")).unwrap()).collect();
        let clients = ["203.0.113.7", "203.0.113.7", "203.0.113.8"];
        let are_allowed = held.iter_mut().zip(clients).map(|(held, ip_)| held.count_for(ip(ip_)));
        assert_eq!(are_allowed.collect::<Vec<_>>(), [true, false, true]);
        assert!(admission.try_acquire(3, ip("203.0.113.7")).is_err());
        drop(held);
        assert!(admission.try_acquire(3, ip("203.0.113.7")).is_ok());
    }

    #[test]
    fn lack_of_descriptors_closes_idle_connections() {
        let (idle, mut peer) = UnixStream::pair().unwrap();
        let descriptors = FdLimit { limit: 1, reserved: 0 };
        let admission = Admission::with_fd_limit(descriptors, 0, PerAddressLimit::default());
        let permit = admission.try_acquire(0, ip("10.0.0.1")).unwrap();
        let key = admission.idle().push(idle.as_raw_fd(), permit);
        assert!(admission.admit(&peer, ip("10.0.0.2")).is_none());
        assert!(admission.idle().remove(key).is_none());
        assert_eq!((peer.read(&mut [0]).unwrap(), admission.count()), (0, 0));
    }

    #[test]
    fn reserved_descriptors_are_not_used() {
        let descriptors = FdLimit { limit: 300, reserved: 100 };
        let admission = Admission::with_fd_limit(descriptors, 0, PerAddressLimit::default());
        assert!(admission.try_acquire(199, ip("10.0.0.1")).is_ok());
        let rejection = admission.try_acquire(200, ip("10.0.0.1")).unwrap_err();
        assert_eq!(rejection, AdmissionError::Descriptors(descriptors));
        assert!(rejection.to_string().starts_with("open file limit of 300 reached (100 reserved"));
        assert_eq!(admission.count(), 0);
    }
}
