//! Fault injection for this crate's tests.

use std::sync::Arc;

use bytes::Bytes;
use jindou_mock_s3::{ACCESS_KEY_ID, BUCKET, MockS3, SECRET_ACCESS_KEY};

use super::{Config, Control, Error, ObjectInfo, Repository, S3Config, Store};

/// A repository under the prefix `p/` of a mock server.
pub(crate) fn mock_config(s3: &MockS3) -> Config {
    let s3 = S3Config {
        endpoint: s3.endpoint(),
        access_key_id: ACCESS_KEY_ID.to_owned(),
        secret_access_key: SECRET_ACCESS_KEY.to_owned(),
        ..S3Config::default()
    };
    Config { destination: format!("s3://{BUCKET}/p"), encryption_key: "none".to_owned(), s3 }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verb {
    Put,
    Get,
    Size,
    Delete,
    List,
}

/// Errors are injected above the retries. The name of a listing is its directory.
pub(crate) trait Faults: Send + Sync {
    fn before(&self, _verb: Verb, _name: &str) -> Result<(), Error> {
        Ok(())
    }

    /// Fails an operation that has taken effect.
    fn after(&self, _verb: Verb, _name: &str) -> Result<(), Error> {
        Ok(())
    }

    fn listing(&self, _objects: &mut Vec<ObjectInfo>) {}

    fn now_ms(&self, real: Option<u64>) -> Option<u64> {
        real
    }
}

impl Repository {
    pub(crate) fn with_faults(self, faults: Arc<dyn Faults>) -> Self {
        Self { store: Arc::new(Faulty { store: self.store, faults }), ..self }
    }
}

struct Faulty {
    store: Arc<dyn Store>,
    faults: Arc<dyn Faults>,
}

impl Faulty {
    fn run<T>(
        &self,
        verb: Verb,
        name: &str,
        operation: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.faults.before(verb, name)?;
        let result = operation()?;
        self.faults.after(verb, name).map(|()| result)
    }
}

impl Store for Faulty {
    fn initialize(&self, descriptor: Bytes, control: &Control) -> Result<(), Error> {
        self.store.initialize(descriptor, control)
    }

    fn put(&self, name: &str, bytes: Bytes, control: &Control) -> Result<(), Error> {
        self.run(Verb::Put, name, || self.store.put(name, bytes, control))
    }

    fn put_new(&self, name: &str, bytes: Bytes, control: &Control) -> Result<(), Error> {
        self.run(Verb::Put, name, || self.store.put_new(name, bytes, control))
    }

    fn get(&self, name: &str, control: &Control) -> Result<Option<Vec<u8>>, Error> {
        self.run(Verb::Get, name, || self.store.get(name, control))
    }

    fn size(&self, name: &str, control: &Control) -> Result<Option<u64>, Error> {
        self.run(Verb::Size, name, || self.store.size(name, control))
    }

    fn delete(&self, name: &str, control: &Control) -> Result<(), Error> {
        self.run(Verb::Delete, name, || self.store.delete(name, control))
    }

    fn list(&self, dir: &str, control: &Control) -> Result<Vec<ObjectInfo>, Error> {
        let mut objects = self.run(Verb::List, dir, || self.store.list(dir, control))?;
        self.faults.listing(&mut objects);
        Ok(objects)
    }

    fn children(&self, dir: &str, control: &Control) -> Result<Vec<String>, Error> {
        Ok(self.list(dir, control)?.into_iter().map(|object| object.name).collect())
    }

    fn now_ms(&self) -> Result<Option<u64>, Error> {
        Ok(self.faults.now_ms(self.store.now_ms()?))
    }
}
