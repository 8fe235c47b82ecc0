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

use jindou_core::networks::{Networks, customer};

/// Minimum interval between warnings about the same limit.
const TELL_PAUSE: Duration = Duration::from_secs(60);

/// Enforces a node's connection limits. Shared by all shards, because SO_REUSEPORT spreads one
/// address's connections across them. Accessed only on accept and close. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Admission(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    total_max: usize,
    per_address: PerAddress,
    descriptors: Descriptors,
    total: AtomicUsize,
    by_address: Mutex<HashMap<IpAddr, usize>>,
    /// When each kind of rejection was last logged.
    told: Mutex<HashMap<Refused, Instant>>,
}

/// The per-address connection limit. IPv6 addresses are grouped by /64, the usual allocation for
/// one customer.
#[derive(Clone, Debug, Default)]
pub struct PerAddress {
    /// 0 means unlimited.
    pub max: usize,
    /// Connections from these proxies count against the client address, once it is known.
    pub gateways: Option<Networks>,
}

/// Reserves file descriptors for uses other than connections.
///
/// The kernel allocates the lowest free descriptor. Keeping connections below a threshold therefore
/// reserves all descriptors above it, whatever else is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Descriptors {
    /// The open file limit ([`crate::raise_open_files`]).
    pub limit: u64,
    /// Descriptors unavailable to connections.
    pub kept: u64,
}

impl Descriptors {
    /// No descriptors are reserved.
    pub const ALL: Self = Self { limit: u64::MAX, kept: 0 };

    fn allow(self, fd: RawFd) -> bool {
        u64::try_from(fd).is_ok_and(|fd| fd < self.limit.saturating_sub(self.kept))
    }
}

/// The limit that rejected a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub(crate) enum Refused {
    /// The node's connection limit.
    #[error("limits.connectionMax reached ({0} connections)")]
    Total(usize),
    /// The per-address limit.
    #[error("limits.connectionPerIpMax reached ({0} connections from one address)")]
    Address(usize),
    /// Only reserved descriptors remain.
    #[error(
        "open file limit of {} reached ({} reserved for storage, peers and logging); raise the limit (ulimit -n, systemd LimitNOFILE= or container ulimits) and restart",
        .0.limit, .0.kept
    )]
    Descriptors(Descriptors),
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
        let per_address = PerAddress { max: per_address_max, gateways: None };
        Self::within(Descriptors::ALL, total_max, per_address)
    }

    /// Like [`Self::new`], with a file descriptor reserve.
    pub fn within(descriptors: Descriptors, total_max: usize, per_address: PerAddress) -> Self {
        Self(Arc::new(Inner {
            total_max,
            per_address,
            descriptors,
            total: AtomicUsize::new(0),
            by_address: Mutex::default(),
            told: Mutex::default(),
        }))
    }

    /// The number of outstanding permits.
    pub fn count(&self) -> usize {
        self.0.total.load(Ordering::Relaxed)
    }

    /// Acquires a permit. At a limit, logs a rate-limited warning and returns `None`.
    pub(crate) fn admit(&self, socket: &impl AsRawFd, address: IpAddr) -> Option<Permit> {
        let taken = self.take(socket.as_raw_fd(), address);
        taken.map_err(|refused| self.0.tell(refused, address)).ok()
    }

    fn take(&self, fd: RawFd, address: IpAddr) -> Result<Permit, Refused> {
        let inner = &self.0;
        if !inner.descriptors.allow(fd) {
            return Err(Refused::Descriptors(inner.descriptors));
        }
        let before = inner.total.fetch_add(1, Ordering::Relaxed);
        let mut permit = Permit { inner: Arc::clone(inner), address: None };
        if inner.total_max > 0 && before >= inner.total_max {
            return Err(Refused::Total(inner.total_max));
        }
        let gateways = inner.per_address.gateways.as_ref();
        if !gateways.is_some_and(|gateways| gateways.contains(address)) {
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

    /// Counts the connection against the client address reported by a proxy. Logs and returns
    /// `false` if that address is at its limit.
    pub(crate) fn count_for(&mut self, client: IpAddr) -> bool {
        let counted = self.count(client);
        counted.map_err(|refused| self.inner.tell(refused, client)).is_ok()
    }

    fn count(&mut self, address: IpAddr) -> Result<(), Refused> {
        let max = self.inner.per_address.max;
        if max == 0 || self.address.is_some() {
            return Ok(());
        }
        let address = customer(address);
        let mut by_address = lock(&self.inner.by_address);
        let count = by_address.entry(address).or_default();
        if *count >= max {
            return Err(Refused::Address(max));
        }
        *count += 1;
        self.address = Some(Box::new(address));
        Ok(())
    }
}

impl Inner {
    fn tell(&self, refused: Refused, address: IpAddr) {
        let now = Instant::now();
        let mut told = lock(&self.told);
        if told.get(&refused).is_some_and(|at| now.duration_since(*at) < TELL_PAUSE) {
            return;
        }
        told.insert(refused, now);
        drop(told);
        tracing::warn!(%address, reason = %refused, "rejecting connections");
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

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_place_comes_back_when_its_holder_goes() {
        let admission = Admission::new(2, 0);
        let one = admission.take(3, ip("10.0.0.1")).unwrap();
        let _two = admission.take(3, ip("10.0.0.1")).unwrap();
        assert!(admission.take(3, ip("10.0.0.2")).is_err());
        assert_eq!(admission.count(), 2);
        drop(one);
        assert!(admission.take(3, ip("10.0.0.2")).is_ok());
    }

    #[test]
    fn one_address_cannot_take_all_places() {
        let admission = Admission::new(0, 2);
        let held: Vec<_> = (0..2).map(|_| admission.take(3, ip("10.0.0.1"))).collect();
        assert!(admission.take(3, ip("10.0.0.1")).is_err());
        assert!(admission.take(3, ip("::ffff:10.0.0.1")).is_err());
        assert!(admission.take(3, ip("10.0.0.2")).is_ok());
        drop(held);
        assert!(admission.take(3, ip("10.0.0.1")).is_ok());
        assert_eq!(admission.count(), 0);
    }

    #[test]
    fn an_ipv6_customer_is_a_64() {
        let admission = Admission::new(0, 1);
        let _held = admission.take(3, ip("2001:db8::1")).unwrap();
        assert!(admission.take(3, ip("2001:db8::ffff:2")).is_err());
        assert!(admission.take(3, ip("2001:db8:0:1::1")).is_ok());
    }

    #[test]
    fn a_gateway_s_connections_count_for_its_clients() {
        let per_address = PerAddress { max: 1, gateways: Some(Networks::default()) };
        let admission = Admission::within(Descriptors::ALL, 0, per_address);
        let mut held: Vec<_> = (0..3).map(|_| admission.take(3, ip("10.0.0.1")).unwrap()).collect();
        let clients = ["203.0.113.7", "203.0.113.7", "203.0.113.8"];
        let are_allowed = held.iter_mut().zip(clients).map(|(held, ip_)| held.count_for(ip(ip_)));
        assert_eq!(are_allowed.collect::<Vec<_>>(), [true, false, true]);
        assert!(admission.take(3, ip("203.0.113.7")).is_err());
        drop(held);
        assert!(admission.take(3, ip("203.0.113.7")).is_ok());
    }

    #[test]
    fn the_last_descriptors_are_left_to_others() {
        let descriptors = Descriptors { limit: 300, kept: 100 };
        let admission = Admission::within(descriptors, 0, PerAddress::default());
        assert!(admission.take(199, ip("10.0.0.1")).is_ok());
        let refused = admission.take(200, ip("10.0.0.1")).unwrap_err();
        assert_eq!(refused, Refused::Descriptors(descriptors));
        assert!(refused.to_string().starts_with("open file limit of 300 reached (100 reserved"));
        assert_eq!(admission.count(), 0);
    }
}
