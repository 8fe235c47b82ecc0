//! Signs and sends one attempt of a request.
//!
//! A signed URL grants access, so it never appears in an error and redirects are not followed.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp, fmt::rfc2822::DateTimeParser};
use jindou_http_pool::{BUFFER_SIZE, IdleReaper};
use rusty_s3::{Bucket, Credentials, Method, signing::sign};
#[cfg(not(test))]
use ureq::unversioned::resolver::DefaultResolver as Resolver;
use ureq::{
    Agent, http,
    unversioned::transport::{Connector as _, DefaultConnector},
};

#[cfg(test)]
use super::tests::Loopback as Resolver;
use super::{
    credentials::Source,
    failure::{Class, Failure},
    settings::{self, Endpoint},
};
use crate::repository::{DELETE_THREADS, Error, MAX_STORED_BYTES, S3Config};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For a connection that makes no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Also the lifetime of a signature.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(900);
/// A larger difference between the clocks may be why a request was rejected.
const MAX_SKEW: SignedDuration = SignedDuration::from_secs(60);

pub(super) struct Request {
    pub(super) method: Method,
    /// Empty for the bucket.
    pub(super) key: String,
    pub(super) query: BTreeMap<&'static str, String>,
    pub(super) headers: BTreeMap<&'static str, String>,
    pub(super) body: Option<Bytes>,
}

pub(super) struct Response {
    pub(super) content_length: Option<u64>,
    pub(super) body: Vec<u8>,
}

pub(super) struct Client {
    agent: Agent,
    endpoint: Endpoint,
    credentials: Source,
    /// The last `Date` header, and when it arrived.
    date: Mutex<Option<(Timestamp, Instant)>>,
    /// The server has refused a bucket name in the path.
    needs_virtual_host: AtomicBool,
    /// The server has rejected a request while our clock differed from its own.
    needs_server_time: AtomicBool,
}

impl Client {
    pub(super) fn new(bucket: &str, config: &S3Config) -> Result<Self, Error> {
        let endpoint = settings::endpoint(bucket, config, &settings::environment)?;
        let credentials = Source::new(config, &settings::environment)?;
        credentials.get(Timestamp::now()).map_err(Error::Config)?;
        let mut agent = Agent::config_builder()
            .http_status_as_error(false)
            .user_agent("jindou")
            .proxy(None)
            .input_buffer_size(BUFFER_SIZE)
            .output_buffer_size(BUFFER_SIZE)
            .max_redirects(0)
            .max_idle_connections_per_host(DELETE_THREADS)
            .timeout_resolve(Some(STALL_TIMEOUT))
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_per_read(Some(STALL_TIMEOUT))
            .timeout_per_write(Some(STALL_TIMEOUT))
            .timeout_global(Some(REQUEST_TIMEOUT));
        if endpoint.bucket.base_url().scheme() == "https" {
            agent = agent.tls_config(settings::tls(config, &settings::environment)?);
        }
        let connector = DefaultConnector::default().chain(IdleReaper);
        Ok(Self {
            agent: Agent::with_parts(agent.build(), connector, Resolver::default()),
            endpoint,
            credentials,
            date: Mutex::default(),
            needs_virtual_host: AtomicBool::new(false),
            needs_server_time: AtomicBool::new(false),
        })
    }

    pub(super) fn bucket(&self) -> &Bucket {
        let fallback = self.endpoint.virtual_host.as_ref();
        fallback.filter(|_| self.needs_virtual_host.load(Relaxed)).unwrap_or(&self.endpoint.bucket)
    }

    /// Never ahead of the server's clock, because `Date` is rounded down and takes time to arrive.
    pub(super) fn server_time(&self) -> Option<Timestamp> {
        let (date, received) = (*self.date.lock().unwrap_or_else(PoisonError::into_inner))?;
        date.checked_add(received.elapsed()).ok()
    }

    /// A failure is transient if the client has adapted to it.
    pub(super) fn send(&self, request: &Request) -> Result<Response, Failure> {
        let time = self.server_time().filter(|_| self.needs_server_time.load(Relaxed));
        let (time, started) = (time.unwrap_or_else(Timestamp::now), Instant::now());
        let credentials = self.credentials.get(time);
        let credentials = credentials.map_err(|reason| Failure::new(Class::Transient, reason))?;
        let bucket = self.bucket();
        let mut response = self.exchange(request, bucket, &credentials, time)?;

        let header = |name| response.headers().get(name)?.to_str().ok();
        let parse_date = |text| DateTimeParser::new().parse_timestamp(text).ok();
        let date = header("date").and_then(parse_date);
        if let Some(date) = date {
            *self.date.lock().unwrap_or_else(PoisonError::into_inner) =
                Some((date, Instant::now()));
        }
        let retry_after = header("retry-after").and_then(|text| {
            let seconds = text.parse().ok().map(Duration::from_secs);
            seconds.or_else(|| parse_date(text)?.duration_since(date?).try_into().ok())
        });
        let content_length = header("content-length").and_then(|text| text.parse().ok());
        let body = response.body_mut().with_config().limit(MAX_STORED_BYTES).read_to_vec()?;
        let mut failure = match response.status().as_u16() {
            200 | 204 => return Ok(Response { content_length, body }),
            status => Failure::from_response(status, &String::from_utf8_lossy(&body)),
        };
        failure.retry_after = retry_after.unwrap_or_default();

        let is_skewed = (date.zip(time.checked_add(started.elapsed()).ok()))
            .is_some_and(|(date, now)| date.duration_since(now).abs() > MAX_SKEW);
        let can_switch = self.endpoint.virtual_host.as_ref().is_some_and(|other| other != bucket);
        if failure.demands_virtual_host() && can_switch {
            self.needs_virtual_host.store(true, Relaxed);
            failure.class = Class::Transient;
        } else if failure.class == Class::Rejected && is_skewed {
            self.needs_server_time.store(true, Relaxed);
            failure.class = Class::Transient;
        } else if failure.blames_credentials() && self.credentials.reject(&credentials) {
            failure.class = Class::Transient;
        }
        Err(failure)
    }

    fn exchange(
        &self,
        Request { method, key, query, headers, body }: &Request,
        bucket: &Bucket,
        credentials: &Credentials,
        time: Timestamp,
    ) -> Result<http::Response<ureq::Body>, ureq::Error> {
        let url = sign(
            &time,
            *method,
            bucket.object_url(key),
            credentials.key(),
            credentials.secret(),
            credentials.token(),
            bucket.region(),
            REQUEST_TIMEOUT.as_secs(),
            query.iter().map(|(name, value)| (*name, value.as_str())),
            headers.iter().map(|(name, value)| (*name, value.as_str())),
        );
        let mut request = http::Request::builder().method(method.to_str()).uri(url.as_str());
        for (name, value) in headers {
            request = request.header(*name, value);
        }
        let request = request.body(()).map_err(ureq::Error::Http)?;
        match body {
            Some(body) => self.agent.run(request.map(|()| body.as_ref())),
            None => self.agent.run(request),
        }
    }
}
