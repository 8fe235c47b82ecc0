//! Stores objects in an S3 bucket. rusty-s3 signs the requests, and ureq sends them.
//!
//! A signed URL grants access, so it never appears in an error and redirects are not followed.

pub(super) mod settings;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, thread, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use jiff::Timestamp;
use md5::{Digest as _, Md5};
use rusty_s3::{Bucket, Credentials, S3Action, actions::ListObjectsV2};
use ureq::{Agent, http::Request};

use super::{DESCRIPTOR, Error, MAX_STORED_BYTES, ObjectInfo, S3Config, Store, unavailable};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For a connection that makes no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Also the lifetime of a signature.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(900);
/// The delay before each retry.
const BACKOFF_MS: [u64; 3] = [50, 250, 1000];
const MAX_MESSAGE_CHARS: usize = 200;

pub(super) struct S3 {
    agent: Agent,
    bucket: Bucket,
    /// Empty, or ends with a slash.
    prefix: String,
    config: S3Config,
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{0}")]
    Transport(String),
    #[error("{}", format!("HTTP {status} {code}: {message}").trim_end_matches([':', ' ']))]
    Status { status: u16, code: String, message: String },
}

impl Failure {
    /// Omits the rest of the body, which can repeat the signed request.
    fn from_response(status: u16, body: &str) -> Self {
        let element = |tag: &str| -> String {
            let text = body.split_once(tag).unwrap_or_default().1.chars();
            let text = text.take_while(|c| !matches!(c, '<' | '?') && !c.is_control());
            text.take(MAX_MESSAGE_CHARS).collect()
        };
        Self::Status { status, code: element("<Code>"), message: element("<Message>") }
    }

    fn is_transient(&self) -> bool {
        match self {
            Self::Transport(_) | Self::Status { status: 408 | 409 | 429 | 500 | 502.., .. } => true,
            Self::Status { code, .. } => code == "RequestTimeout" || code == "BadDigest",
        }
    }

    /// A missing bucket or a proxy's 404 says nothing about the object.
    fn is_missing_object(&self) -> bool {
        matches!(self, Self::Status { status: 404, code, .. } if code == "NoSuchKey")
    }
}

impl From<ureq::Error> for Failure {
    fn from(error: ureq::Error) -> Self {
        let has_url = matches!(error, ureq::Error::BadUri(_));
        Self::Transport(if has_url { "invalid URL".to_owned() } else { error.to_string() })
    }
}

struct Page {
    objects: Vec<ObjectInfo>,
    next_token: Option<String>,
}

impl S3 {
    pub(super) fn new(bucket: &str, prefix: String, config: &S3Config) -> Result<Self, Error> {
        let bucket = settings::bucket(bucket, config, &settings::environment)?;
        let mut agent = Agent::config_builder()
            .http_status_as_error(false)
            .user_agent("jindou")
            .proxy(None)
            .max_redirects(0)
            .timeout_resolve(Some(STALL_TIMEOUT))
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_per_read(Some(STALL_TIMEOUT))
            .timeout_per_write(Some(STALL_TIMEOUT))
            .timeout_global(Some(REQUEST_TIMEOUT));
        if bucket.base_url().scheme() == "https" {
            agent = agent.tls_config(settings::tls(config, &settings::environment)?);
        }
        Ok(Self { agent: agent.build().into(), bucket, prefix, config: config.clone() })
    }

    /// Resolved for each request, so that a rotated credentials file takes effect.
    fn credentials(&self) -> Result<Credentials, Error> {
        settings::credentials(&self.config, &settings::environment)
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn error(&self, verb: &str, name: &str, reason: impl std::fmt::Display) -> Error {
        unavailable(verb, self.bucket.object_url(&self.key(name)), reason)
    }

    /// Returns the response body. All requests are idempotent, so transient failures are retried.
    fn send<'a, A: S3Action<'a>>(
        &self,
        mut action: A,
        body: Option<&[u8]>,
    ) -> Result<Vec<u8>, Failure> {
        if let Some(body) = body {
            // The signature does not cover the body. This makes the server reject a corrupt upload.
            action.headers_mut().insert("content-md5", BASE64_STANDARD.encode(Md5::digest(body)));
        }
        for backoff in BACKOFF_MS {
            match self.send_once(&mut action, body) {
                Err(failure) if failure.is_transient() => {
                    tracing::debug!(error = %failure, "S3 request failed; retrying");
                    thread::sleep(Duration::from_millis(backoff));
                }
                result => return result,
            }
        }
        self.send_once(&mut action, body)
    }

    fn send_once<'a, A: S3Action<'a>>(
        &self,
        action: &mut A,
        body: Option<&[u8]>,
    ) -> Result<Vec<u8>, Failure> {
        let url = action.sign(REQUEST_TIMEOUT);
        let mut request = Request::builder().method(A::METHOD.to_str()).uri(url.as_str());
        for (name, value) in action.headers_mut().iter() {
            request = request.header(name, value);
        }
        let request = request.body(()).map_err(ureq::Error::Http)?;
        let mut response = match body {
            Some(body) => self.agent.run(request.map(|()| body))?,
            None => self.agent.run(request)?,
        };
        let body = response.body_mut().with_config().limit(MAX_STORED_BYTES).read_to_vec()?;
        match response.status().as_u16() {
            200 | 204 => Ok(body),
            status => Err(Failure::from_response(status, &String::from_utf8_lossy(&body))),
        }
    }

    fn list_page(&self, dir: &str, token: Option<&str>) -> Result<Page, Error> {
        let credentials = self.credentials()?;
        let mut action = self.bucket.list_objects_v2(Some(&credentials));
        action.with_prefix(self.key(dir));
        if let Some(token) = token {
            action.with_continuation_token(token);
        }
        let body = self.send(action, None).map_err(|failure| self.error("list", dir, failure))?;
        parse_page(&String::from_utf8_lossy(&body), &self.prefix, dir)
            .ok_or_else(|| self.error("list", dir, "invalid response"))
    }
}

/// Rejects the page if any object is invalid, because pruning must never see a partial listing.
fn parse_page(xml: &str, prefix: &str, dir: &str) -> Option<Page> {
    // The parser accepts a truncated document.
    if !xml.trim_end().ends_with("</ListBucketResult>") {
        return None;
    }
    let response = ListObjectsV2::parse_response(xml).ok()?;
    let mut objects = Vec::new();
    // Consoles represent a folder as an object whose key ends with a slash.
    for object in response.contents.into_iter().filter(|object| !object.key.ends_with('/')) {
        let name = object.key.strip_prefix(prefix).filter(|name| name.starts_with(dir))?.to_owned();
        let modified: Timestamp = object.last_modified?.parse().ok()?;
        let modified_ms = u64::try_from(modified.as_millisecond()).ok()?;
        objects.push(ObjectInfo { name, size: object.size?, modified_ms });
    }
    Some(Page { objects, next_token: response.next_continuation_token })
}

impl Store for S3 {
    fn initialize(&self, descriptor: &[u8]) -> Result<(), Error> {
        let page = self.list_page("", None)?;
        // A page can be empty although more follow.
        if !page.objects.is_empty() || (page.next_token.is_some() && !self.list("")?.is_empty()) {
            return Ok(());
        }
        let (credentials, key) = (self.credentials()?, self.key(DESCRIPTOR));
        let mut action = self.bucket.put_object(Some(&credentials), &key);
        action.headers_mut().insert("if-none-match", "*");
        match self.send(action, Some(descriptor)) {
            Ok(_) | Err(Failure::Status { status: 412, .. }) => Ok(()),
            // Not every service has conditional writes.
            Err(Failure::Status { status: 400 | 501, .. }) => self.put(DESCRIPTOR, descriptor),
            Err(failure) => Err(self.error("write", DESCRIPTOR, failure)),
        }
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), Error> {
        let (credentials, key) = (self.credentials()?, self.key(name));
        let sent = self.send(self.bucket.put_object(Some(&credentials), &key), Some(bytes));
        sent.map(drop).map_err(|failure| self.error("write", name, failure))
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let (credentials, key) = (self.credentials()?, self.key(name));
        match self.send(self.bucket.get_object(Some(&credentials), &key), None) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(failure) if failure.is_missing_object() => Ok(None),
            Err(failure) => Err(self.error("read", name, failure)),
        }
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        let (credentials, key) = (self.credentials()?, self.key(name));
        match self.send(self.bucket.delete_object(Some(&credentials), &key), None) {
            Err(failure) if !failure.is_missing_object() => {
                Err(self.error("delete", name, failure))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    fn list(&self, dir: &str) -> Result<Vec<ObjectInfo>, Error> {
        let Page { mut objects, mut next_token } = self.list_page(dir, None)?;
        let mut tokens = BTreeSet::new();
        while let Some(token) = next_token {
            if !tokens.insert(token.clone()) {
                return Err(self.error("list", dir, "repeated continuation token"));
            }
            let page = self.list_page(dir, Some(&token))?;
            objects.extend(page.objects);
            next_token = page.next_token;
        }
        Ok(objects)
    }
}

#[cfg(any(test, fuzzing))]
pub(super) fn fuzz(text: &str) {
    let objects = parse_page(text, "p/", "d/").map(|page| page.objects).unwrap_or_default();
    assert!(objects.iter().all(|object| object.name.starts_with("d/")));
    assert!(!Failure::from_response(400, text).to_string().contains(char::is_control));
    let _ = settings::profile_value(text, "default", "key");
    let config = S3Config { endpoint: text.to_owned(), ..S3Config::default() };
    let _ = settings::bucket("bucket", &config, &|_| None);
}
