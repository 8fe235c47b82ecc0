//! Caches name resolution. ureq resolves the host for every request, even on a pooled connection,
//! and spawns a thread each time to enforce the timeout.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use ureq::{
    Error,
    config::Config,
    http::Uri,
    unversioned::{
        resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver},
        transport::NextTimeout,
    },
};

/// The resolver does not report TTLs, so this is the shortest useful one.
const TTL: Duration = Duration::from_secs(1);

/// Remembers the last successful lookup. A busy client has only one host.
#[derive(Debug, Default)]
pub(super) struct CachingResolver(Mutex<Option<Lookup>>);

#[derive(Debug)]
struct Lookup {
    uri: Uri,
    addresses: ResolvedSocketAddrs,
    expires_at: Instant,
}

impl CachingResolver {
    fn last(&self) -> MutexGuard<'_, Option<Lookup>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get_or_resolve(
        &self,
        uri: &Uri,
        now: Instant,
        resolve: impl FnOnce() -> Result<ResolvedSocketAddrs, Error>,
    ) -> Result<ResolvedSocketAddrs, Error> {
        if let Some(last) = &*self.last()
            && now < last.expires_at
            && (last.uri.scheme(), last.uri.authority()) == (uri.scheme(), uri.authority())
        {
            return Ok(last.addresses.clone());
        }
        let addresses = resolve()?;
        *self.last() =
            Some(Lookup { uri: uri.clone(), addresses: addresses.clone(), expires_at: now + TTL });
        Ok(addresses)
    }
}

impl Resolver for CachingResolver {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, Error> {
        let resolve = || DefaultResolver::default().resolve(uri, config, timeout);
        self.get_or_resolve(uri, Instant::now(), resolve)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_is_reused_for_its_origin_until_it_expires() {
        let (resolver, start) = (CachingResolver::default(), Instant::now());
        let first = Uri::from_static("http://a/x");
        assert!(resolver.get_or_resolve(&first, start, || Ok(resolver.empty())).is_ok());
        for (uri, age, is_cached) in [
            ("http://b/x", Duration::ZERO, false),
            ("http://a:81/x", Duration::ZERO, false),
            ("https://a/x", Duration::ZERO, false),
            ("http://a/y?event=z", TTL / 2, true),
            ("http://a/x", TTL, false),
        ] {
            let fail = || Err(Error::HostNotFound);
            let result = resolver.get_or_resolve(&Uri::from_static(uri), start + age, fail);
            assert_eq!(result.is_ok(), is_cached, "{uri}");
        }
    }
}
