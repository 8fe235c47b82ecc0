//! The objects, and the S3 operations on them.

use std::{collections::BTreeMap, net::SocketAddr, time::Instant};

use jiff::{SignedDuration, Timestamp, civil::DateTime, tz::Offset};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng as _, SeedableRng as _};

use crate::{
    ACCESS_KEY_ID, BUCKET, Fault, Faults, Interceptor, Provider, Request, provider::Refusal,
};

const PAGE_KEYS: usize = 1000;
const MAX_SKEW: SignedDuration = SignedDuration::from_mins(15);
/// Starts a continuation token. It needs escaping in both XML and URLs.
const TOKEN: &str = "a+b&c=";

/// A status and a body.
type Response = (u16, Vec<u8>);

struct Object {
    bytes: Vec<u8>,
    size: u64,
    modified: Timestamp,
    created: Instant,
    /// The entry remains for listings that lag.
    deleted: Option<Instant>,
}

pub(crate) struct Bucket {
    provider: Provider,
    rng: ChaCha8Rng,
    objects: BTreeMap<String, Object>,
    pub(crate) stored_bytes: u64,
    pub(crate) faults: Faults,
    pub(crate) interceptor: Interceptor,
    pub(crate) requests: Vec<Request>,
    pub(crate) injected: u64,
    pub(crate) is_stopped: bool,
}

impl Bucket {
    pub(crate) fn new(provider: Provider, seed: u64) -> Self {
        Self {
            provider,
            rng: ChaCha8Rng::seed_from_u64(seed),
            objects: BTreeMap::new(),
            stored_bytes: 0,
            faults: Faults::default(),
            interceptor: Box::new(|_| None),
            requests: Vec::new(),
            injected: 0,
            is_stopped: false,
        }
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp::now() + SignedDuration::from_millis(self.faults.clock_offset_ms)
    }

    fn object(&self, key: &str) -> Option<&Object> {
        self.objects.get(key).filter(|object| object.deleted.is_none())
    }

    pub(crate) fn get(&self, key: &str) -> Option<&[u8]> {
        self.object(key).map(|object| object.bytes.as_slice())
    }

    pub(crate) fn keys(&self, prefix: &str) -> Vec<String> {
        let keys = self.objects.keys();
        keys.filter(|key| key.starts_with(prefix) && self.object(key).is_some()).cloned().collect()
    }

    pub(crate) fn put(&mut self, key: &str, bytes: Vec<u8>) {
        let created = self.object(key).map_or_else(Instant::now, |object| object.created);
        self.remove(key);
        let (size, modified) = (bytes.len() as u64, self.now());
        self.stored_bytes += size;
        let object = Object { bytes, size, modified, created, deleted: None };
        self.objects.insert(key.to_owned(), object);
    }

    pub(crate) fn remove(&mut self, key: &str) -> bool {
        let object = self.objects.get_mut(key).filter(|object| object.deleted.is_none());
        let Some(object) = object else { return false };
        (object.bytes, object.deleted) = (Vec::new(), Some(Instant::now()));
        self.stored_bytes -= object.size;
        true
    }

    pub(crate) fn lose(&mut self, prefix: &str) -> Option<String> {
        let mut keys = self.keys(prefix);
        let key = keys.swap_remove((self.rng.next_u32() as usize).checked_rem(keys.len())?);
        self.remove(&key);
        Some(key)
    }

    pub(crate) fn respond(
        &mut self,
        path: &str,
        mut request: Request,
        body: Vec<u8>,
    ) -> (Option<Fault>, Response) {
        let key = self.key(path, &request);
        key.unwrap_or_default().clone_into(&mut request.key);
        let fault = (self.interceptor)(&request).or_else(|| self.random_fault(&request));
        self.injected += u64::from(fault.is_some());
        let response = match &fault {
            Some(Fault::Throttle | Fault::RetryAfter(_) | Fault::Stall) => Err((503, "SlowDown")),
            Some(Fault::LostWrite) => Ok((200, Vec::new())),
            Some(Fault::Error(status, code)) => Err((*status, *code)),
            Some(Fault::Response(status, body)) => Ok((*status, body.clone().into_bytes())),
            Some(Fault::LostResponse | Fault::Truncated) | None => {
                key.and_then(|_| self.authorize(&request)).and_then(|()| self.run(&request, body))
            }
        };
        self.requests.push(request);
        let error = |(status, code)| (status, format!("<Error><Code>{code}</Code></Error>").into());
        (fault, response.unwrap_or_else(error))
    }

    fn random_fault(&mut self, request: &Request) -> Option<Fault> {
        let Faults { throttle, stall, lost_response, lost_write, .. } = self.faults;
        let faults = [
            (throttle, Fault::Throttle),
            (stall, Fault::Stall),
            (lost_response, Fault::LostResponse),
            (if request.method == "PUT" { lost_write } else { 0.0 }, Fault::LostWrite),
        ];
        let mut uniform = || f64::from(self.rng.next_u32()) / (f64::from(u32::MAX) + 1.0);
        faults.into_iter().find(|(probability, _)| uniform() < *probability).map(|(_, fault)| fault)
    }

    fn key<'a>(&self, path: &'a str, request: &Request) -> Result<&'a str, Refusal> {
        let host = request.headers.get("host").map_or("", String::as_str);
        let path = path.strip_prefix('/').unwrap_or(path);
        if host.split('.').next() == Some(BUCKET) {
            return Ok(path);
        }
        match (self.provider.path_style(), path.split_once('/')) {
            (Some(refusal), _) if host.parse::<SocketAddr>().is_err() => Err(refusal),
            (_, Some((BUCKET, key))) => Ok(key),
            _ => Err((404, "NoSuchBucket")),
        }
    }

    fn authorize(&self, request: &Request) -> Result<(), Refusal> {
        let parameter = |name| request.query.get(name).ok_or((403, "AccessDenied"));
        if parameter("X-Amz-Credential")?.split('/').next() != Some(ACCESS_KEY_ID) {
            return Err((403, "InvalidAccessKeyId"));
        }
        let signed = DateTime::strptime("%Y%m%dT%H%M%SZ", parameter("X-Amz-Date")?).unwrap();
        let age = self.now().duration_since(Offset::UTC.to_timestamp(signed).unwrap());
        let lifetime = SignedDuration::from_secs(parameter("X-Amz-Expires")?.parse().unwrap());
        if (-MAX_SKEW..=lifetime).contains(&age) { Ok(()) } else { Err((403, "AccessDenied")) }
    }

    fn run(&mut self, request: &Request, body: Vec<u8>) -> Result<Response, Refusal> {
        match (request.method.as_str(), request.key.as_str()) {
            ("GET", "") => Ok((200, self.list(request).into_bytes())),
            ("GET" | "HEAD", key) => Ok((200, self.get(key).ok_or((404, "NoSuchKey"))?.to_vec())),
            ("PUT", key) => {
                let has = |header| request.headers.contains_key(header);
                let (create_only, exists) = self.provider.create_only();
                if self.provider == Provider::Alibaba && has("if-none-match") {
                    return Err((501, "NotImplemented"));
                }
                if has(create_only) && self.object(key).is_some() {
                    return Err(exists);
                }
                let retained = self.retained_bytes(key)?;
                let needed = self.stored_bytes + body.len() as u64;
                if self.faults.capacity.is_some_and(|capacity| needed > capacity) {
                    return Err(self.provider.full());
                }
                self.stored_bytes += retained;
                self.put(key, body);
                Ok((200, Vec::new()))
            }
            ("DELETE", key) => {
                self.stored_bytes += self.retained_bytes(key)?;
                self.remove(key);
                Ok((204, Vec::new()))
            }
            _ => Err((501, "NotImplemented")),
        }
    }

    /// The space that an object keeps when it is replaced or deleted.
    fn retained_bytes(&self, key: &str) -> Result<u64, Refusal> {
        match self.object(key).filter(|_| self.faults.write_once) {
            Some(object) => self.provider.retained().map_or(Ok(object.size), Err),
            None => Ok(0),
        }
    }

    fn list(&self, request: &Request) -> String {
        let parameter = |name| request.query.get(name).map_or("", String::as_str);
        let (prefix, has_tokens) = (parameter("prefix"), self.provider.has_continuation_tokens());
        let after = match has_tokens {
            true => parameter("continuation-token").strip_prefix(TOKEN).unwrap_or_default(),
            false => parameter("marker"),
        };
        let is_visible = |change: Instant| change.elapsed() >= self.faults.listing_lag;
        let directory = |key: &str| {
            let (name, _) = key.strip_prefix(prefix)?.split_once('/')?;
            (parameter("delimiter") == "/").then(|| format!("{prefix}{name}/"))
        };
        let mut previous = after.to_owned();
        let mut objects = (self.objects.range(prefix.max(after).to_owned()..))
            .take_while(|(key, _)| key.starts_with(prefix))
            .filter(|(_, o)| is_visible(o.created) && !o.deleted.is_some_and(is_visible))
            .map(|(key, object)| directory(key).map_or((key.clone(), Some(object)), |d| (d, None)))
            .filter(|(key, _)| std::mem::replace(&mut previous, key.clone()) != *key);
        let escape = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;");
        let (mut xml, mut last) = (String::new(), String::new());
        for (key, object) in objects.by_ref().take(PAGE_KEYS) {
            last = escape(&key);
            xml += &match object {
                Some(Object { size, modified, .. }) => format!(
                    "<Contents><Key>{last}</Key><LastModified>{modified:.3}</LastModified>\
                     <Size>{size}</Size><Owner><ID>1</ID></Owner></Contents>\n"
                ),
                None => format!("<CommonPrefixes><Prefix>{last}</Prefix></CommonPrefixes>\n"),
            };
        }
        let is_truncated = objects.next().is_some();
        if is_truncated && has_tokens {
            xml += &format!("<NextContinuationToken>{}{last}", escape(TOKEN));
            xml += "</NextContinuationToken>";
        } else if is_truncated {
            xml += &format!("<NextMarker>{last}</NextMarker>");
        }
        format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<ListBucketResult{}><Name>{BUCKET}</Name>\
             <IsTruncated>{is_truncated}</IsTruncated>{xml}</ListBucketResult>",
            self.provider.namespace()
        )
    }
}
