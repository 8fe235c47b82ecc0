//! An in-process S3 server on loopback, with one bucket, provider profiles and injected faults.
//!
//! It checks a request's access key and time, but not its signature: `tests/s3/check.py` covers
//! that with real servers. The seed fixes the sequence of faults, but not the order of requests.
#![expect(clippy::unwrap_used, reason = "test code")]

mod bucket;
mod http;
mod provider;

use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::Duration,
};

use self::bucket::Bucket;
pub use self::provider::Provider;

pub const BUCKET: &str = "bucket";
pub const ACCESS_KEY_ID: &str = "mock-access-key";
pub const SECRET_ACCESS_KEY: &str = "mock-secret-key-0123456789";

/// Faults that last until they are replaced. Probabilities are per request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// Listings omit new objects and show deleted ones for this long.
    pub listing_lag: Duration,
    pub throttle: f64,
    pub stall: f64,
    pub lost_response: f64,
    pub lost_write: f64,
    /// The limit of stored bytes.
    pub capacity: Option<u64>,
    /// Enables the provider's retention feature.
    pub write_once: bool,
    /// How far the server's clock is ahead.
    pub clock_offset_ms: i64,
}

/// What happens to one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    Throttle,
    /// Throttling with a `Retry-After` header of this many seconds.
    RetryAfter(u32),
    /// There is no response until the client hangs up.
    Stall,
    /// The request takes effect, and the connection closes without a response.
    LostResponse,
    /// The connection closes before the last byte of the response.
    Truncated,
    /// A write is acknowledged, but not stored.
    LostWrite,
    /// A status and an S3 error code.
    Error(u16, &'static str),
    /// A status and a body.
    Response(u16, String),
}

/// A received request, without its body.
#[derive(Clone, Debug, Default)]
pub struct Request {
    pub method: String,
    /// Empty for a listing.
    pub key: String,
    pub query: BTreeMap<String, String>,
    /// Names are in lower case.
    pub headers: BTreeMap<String, String>,
}

type Interceptor = Box<dyn FnMut(&Request) -> Option<Fault> + Send>;

/// A running server. It stops when dropped.
pub struct MockS3 {
    address: SocketAddr,
    bucket: Arc<Mutex<Bucket>>,
}

fn lock(bucket: &Mutex<Bucket>) -> MutexGuard<'_, Bucket> {
    bucket.lock().unwrap_or_else(PoisonError::into_inner)
}

impl MockS3 {
    pub fn start(provider: Provider, seed: u64) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let bucket = Arc::new(Mutex::new(Bucket::new(provider, seed)));
        let weak = Arc::downgrade(&bucket);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if weak.upgrade().is_none_or(|bucket| lock(&bucket).is_stopped) {
                    return;
                }
                let weak = weak.clone();
                thread::spawn(move || drop(http::serve(stream, &weak)));
            }
        });
        Self { address, bucket }
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// An IP address, at which every profile accepts the bucket in the path.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The environment with which a node or a command uses this server.
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        vec![
            ("WK_BACKUP_ENCRYPTIONKEY", "none".to_owned()),
            ("WK_BACKUP_S3_ENDPOINT", self.endpoint()),
            ("WK_BACKUP_S3_ACCESSKEYID", ACCESS_KEY_ID.to_owned()),
            ("WK_BACKUP_S3_SECRETACCESSKEY", SECRET_ACCESS_KEY.to_owned()),
        ]
    }

    pub fn set_faults(&self, faults: Faults) {
        lock(&self.bucket).faults = faults;
    }

    /// Chooses faults before [`Faults`] does. The callback must not block or call this server.
    pub fn intercept(&self, choose: impl FnMut(&Request) -> Option<Fault> + Send + 'static) {
        lock(&self.bucket).interceptor = Box::new(choose);
    }

    /// The keys of all objects, in order.
    pub fn keys(&self) -> Vec<String> {
        lock(&self.bucket).keys("")
    }

    /// All objects at one instant.
    pub fn objects(&self) -> BTreeMap<String, Vec<u8>> {
        let bucket = lock(&self.bucket);
        let object = |key: String| bucket.get(&key).map(|bytes| (key, bytes.to_vec()));
        bucket.keys("").into_iter().filter_map(object).collect()
    }

    pub fn get(&self, key: &str) -> Option<Vec<u8>> {
        lock(&self.bucket).get(key).map(<[u8]>::to_vec)
    }

    pub fn put(&self, key: &str, bytes: impl Into<Vec<u8>>) {
        lock(&self.bucket).put(key, bytes.into());
    }

    /// Whether the object existed.
    pub fn remove(&self, key: &str) -> bool {
        lock(&self.bucket).remove(key)
    }

    /// Removes a random object whose key starts with `prefix`, and returns its key.
    pub fn lose(&self, prefix: &str) -> Option<String> {
        lock(&self.bucket).lose(prefix)
    }

    pub fn stored_bytes(&self) -> u64 {
        lock(&self.bucket).stored_bytes
    }

    pub fn requests(&self) -> Vec<Request> {
        lock(&self.bucket).requests.clone()
    }

    /// How many requests have had a [`Fault`].
    pub fn injected(&self) -> u64 {
        lock(&self.bucket).injected
    }
}

impl Drop for MockS3 {
    fn drop(&mut self) {
        lock(&self.bucket).is_stopped = true;
        // Wakes the listener.
        drop(TcpStream::connect(self.address));
    }
}
