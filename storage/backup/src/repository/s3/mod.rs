//! Stores objects in an S3 bucket. rusty-s3 signs the requests, and ureq sends them.

mod client;
pub(super) mod credentials;
mod failure;
mod listing;
mod retry;
pub(super) mod settings;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::Arc,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use md5::{Digest as _, Md5};
use rusty_s3::Method;

use self::{
    client::{Client, Request, Response},
    failure::{Class, Failure},
    listing::{Cursor, Page},
    retry::Retrier,
};
use super::{Control, DESCRIPTOR, Error, ObjectInfo, S3Config, Store};

/// How COS, OSS and Amazon forbid overwriting an object. OSS rejects Amazon's header.
const CREATE_ONLY: [(&str, &str); 3] = [
    ("x-cos-forbid-overwrite", "true"),
    ("x-oss-forbid-overwrite", "true"),
    ("if-none-match", "*"),
];

pub(super) struct S3 {
    client: Arc<Client>,
    retrier: Retrier,
    /// Empty, or ends with a slash.
    prefix: String,
}

impl S3 {
    pub(super) fn new(bucket: &str, prefix: String, config: &S3Config) -> Result<Self, Error> {
        let client = Arc::new(Client::new(bucket, config)?);
        Ok(Self { client, retrier: Retrier::default(), prefix })
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// A verb and its target.
    fn operation(&self, method: Method, key: &str) -> String {
        let verb = match method {
            Method::Get if key.is_empty() || key.ends_with('/') => "list",
            Method::Get | Method::Head => "read",
            Method::Put | Method::Post => "write",
            Method::Delete => "delete",
        };
        format!("{verb} {}", self.client.bucket().object_url(key))
    }

    fn error(&self, method: Method, name: &str, failure: Failure) -> Error {
        failure.into_error(self.operation(method, &self.key(name)))
    }

    fn request(&self, method: Method, name: &str) -> Request {
        let (query, headers) = (BTreeMap::new(), BTreeMap::new());
        Request { method, key: self.key(name), query, headers, body: None }
    }

    fn upload(&self, name: &str, bytes: Bytes) -> Request {
        // The signature does not cover the body. This makes the server reject a corrupt upload.
        let headers = [("content-md5", BASE64_STANDARD.encode(Md5::digest(&bytes)))].into();
        Request { headers, body: Some(bytes), ..self.request(Method::Put, name) }
    }

    fn send(&self, request: Request, control: &Control) -> Result<Response, Failure> {
        let target = request.query.get("prefix").unwrap_or(&request.key);
        let (operation, client) = (self.operation(request.method, target), self.client.clone());
        self.retrier.run(&operation, control, move || client.send(&request))
    }

    /// Reads pages until the last, or until `visit` breaks. With a delimiter, they have directories
    /// instead of the objects below them.
    fn pages(
        &self,
        dir: &str,
        delimiter: Option<&str>,
        control: &Control,
        mut visit: impl FnMut(Page) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let failed = |failure| self.error(Method::Get, dir, failure);
        let invalid = |reason| failed(Failure::new(Class::Transient, reason));
        let (mut cursor, mut seen) = (None, BTreeSet::new());
        loop {
            let mut query = BTreeMap::from([("prefix", self.key(dir))]);
            query.extend(delimiter.map(|delimiter| ("delimiter", delimiter.to_owned())));
            let version = ("list-type", "2".to_owned());
            match cursor {
                None => query.extend([version]),
                Some(Cursor::Token(token)) => {
                    query.extend([version, ("continuation-token", token)])
                }
                Some(Cursor::Marker(marker)) => query.extend([("marker", marker)]),
            }
            let request = Request { key: String::new(), query, ..self.request(Method::Get, "") };
            let body = self.send(request, control).map_err(failed)?.body;
            let page = listing::parse(&String::from_utf8_lossy(&body), &self.prefix, dir);
            let mut page = page.ok_or_else(|| invalid("invalid response"))?;
            cursor = page.next.take();
            if visit(page).is_break() || cursor.is_none() {
                return Ok(());
            }
            if !seen.insert(cursor.clone()) {
                return Err(invalid("repeated continuation token"));
            }
        }
    }
}

impl Store for S3 {
    fn initialize(&self, descriptor: Bytes, control: &Control) -> Result<(), Error> {
        let mut is_empty = true;
        // A page can be empty although more follow.
        self.pages("", None, control, |page| {
            is_empty = page.objects.is_empty();
            if is_empty { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        if is_empty { self.put_new(DESCRIPTOR, descriptor, control) } else { Ok(()) }
    }

    fn put(&self, name: &str, bytes: Bytes, control: &Control) -> Result<(), Error> {
        let sent = self.send(self.upload(name, bytes), control);
        sent.map(drop).map_err(|failure| self.error(Method::Put, name, failure))
    }

    fn put_new(&self, name: &str, bytes: Bytes, control: &Control) -> Result<(), Error> {
        for count in [CREATE_ONLY.len(), CREATE_ONLY.len() - 1] {
            let mut request = self.upload(name, bytes.clone());
            let conditions = CREATE_ONLY.into_iter().take(count);
            request.headers.extend(conditions.map(|(header, value)| (header, value.to_owned())));
            match self.send(request, control) {
                Ok(_) | Err(Failure { class: Class::Exists | Class::Retained, .. }) => {
                    return Ok(());
                }
                Err(Failure { class: Class::Rejected, status: 400 | 501, .. }) => {}
                Err(failure) => return Err(self.error(Method::Put, name, failure)),
            }
        }
        // Not every service has conditional writes.
        self.put(name, bytes, control)
    }

    fn get(&self, name: &str, control: &Control) -> Result<Option<Vec<u8>>, Error> {
        match self.send(self.request(Method::Get, name), control) {
            Ok(response) => Ok(Some(response.body)),
            Err(Failure { class: Class::Missing, .. }) => Ok(None),
            Err(failure) => Err(self.error(Method::Get, name, failure)),
        }
    }

    fn size(&self, name: &str, control: &Control) -> Result<Option<u64>, Error> {
        match self.send(self.request(Method::Head, name), control) {
            Ok(Response { content_length: Some(size @ 1..), .. }) => Ok(Some(size)),
            // A response to HEAD has no error code, so its 404 could also mean a missing bucket.
            Ok(_) | Err(Failure { class: Class::Rejected, .. }) => {
                Ok(self.get(name, control)?.map(|bytes| bytes.len() as u64))
            }
            Err(failure) => Err(self.error(Method::Get, name, failure)),
        }
    }

    fn delete(&self, name: &str, control: &Control) -> Result<(), Error> {
        match self.send(self.request(Method::Delete, name), control) {
            Ok(_) | Err(Failure { class: Class::Missing, .. }) => Ok(()),
            Err(failure) => Err(self.error(Method::Delete, name, failure)),
        }
    }

    fn list(&self, dir: &str, control: &Control) -> Result<Vec<ObjectInfo>, Error> {
        let mut objects = Vec::new();
        self.pages(dir, None, control, |page| {
            objects.extend(page.objects);
            ControlFlow::Continue(())
        })?;
        Ok(objects)
    }

    fn children(&self, dir: &str, control: &Control) -> Result<Vec<String>, Error> {
        let mut names = Vec::new();
        self.pages(dir, Some("/"), control, |page| {
            names.extend(page.objects.into_iter().map(|object| object.name));
            names.extend(page.directories);
            ControlFlow::Continue(())
        })?;
        Ok(names)
    }

    fn now_ms(&self) -> Result<Option<u64>, Error> {
        Ok(self.client.server_time().and_then(|time| time.as_millisecond().try_into().ok()))
    }
}

#[cfg(any(test, fuzzing))]
pub(super) fn fuzz(text: &str) {
    let objects = listing::parse(text, "p/", "d/").map(|page| page.objects).unwrap_or_default();
    assert!(objects.iter().all(|object| object.name.starts_with("d/")));
    assert!(!Failure::from_response(400, text).reason.contains(char::is_control));
    let _ = credentials::parse_file(text, "default");
    let config = S3Config { endpoint: text.to_owned(), ..S3Config::default() };
    let _ = settings::endpoint("bucket", &config, &|_| None);
}
