//! Open snapshots. Each belongs to a low-priority thread that reads one page ahead, and exits when
//! its reader has been silent for too long.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, RandomState},
    mem,
    sync::Mutex,
    thread::{Builder, JoinHandle},
    time::Duration,
};

use bytes::Bytes;

use super::{ExportError, spawn_error};
use crate::{error::StorageError, mutex::lock, state::lower_priority};

const PIN_COUNT_MAX: usize = 8;

type Page = Result<Bytes, StorageError>;
/// A page number. Dropping the sender rejects the request.
type Request = (u64, flume::Sender<Page>);

#[derive(Default)]
pub(super) struct Pins(Mutex<BTreeMap<u64, Pin>>);

struct Pin {
    /// Unbuffered, so that no request is left in it when the thread exits.
    requests: flume::Sender<Request>,
    thread: JoinHandle<()>,
}

impl Pin {
    fn close(self) {
        drop(self.requests);
        let _ = self.thread.join();
    }
}

impl Pins {
    /// Returns the new snapshot's ID.
    pub(super) fn open(
        &self,
        timeout: Duration,
        next_page: impl FnMut() -> Page + Send + 'static,
    ) -> Result<u64, ExportError> {
        let mut pins = lock(&self.0);
        pins.retain(|_, pin| !pin.requests.is_disconnected());
        if pins.len() >= PIN_COUNT_MAX {
            return Err(ExportError::Busy);
        }
        let (requests, inbox) = flume::bounded(0);
        let thread = Builder::new()
            .name("backup-export".into())
            .spawn(move || serve(&inbox, timeout, next_page))
            .map_err(spawn_error)?;
        let id = RandomState::new().hash_one(thread.thread().id());
        pins.insert(id, Pin { requests, thread });
        Ok(id)
    }

    pub(super) fn read(&self, id: u64, number: u64) -> Result<Bytes, ExportError> {
        let requests = lock(&self.0).get(&id).ok_or(ExportError::Expired)?.requests.clone();
        let (reply, page) = flume::bounded(1);
        requests.send((number, reply)).map_err(|_| ExportError::Expired)?;
        Ok(page.recv().map_err(|_| ExportError::Expired)??)
    }

    pub(super) fn close(&self, id: u64) {
        let pin = lock(&self.0).remove(&id);
        if let Some(pin) = pin {
            pin.close();
        }
    }

    pub(super) fn close_all(&self) {
        let pins = mem::take(&mut *lock(&self.0));
        pins.into_values().for_each(Pin::close);
    }
}

impl Drop for Pins {
    fn drop(&mut self) {
        self.close_all();
    }
}

fn serve(inbox: &flume::Receiver<Request>, timeout: Duration, mut next_page: impl FnMut() -> Page) {
    lower_priority();
    let (mut previous, mut next, mut next_number) = (Bytes::new(), next_page(), 0_u64);
    while let Ok((number, reply)) = inbox.recv_timeout(timeout) {
        if number == next_number {
            let _ = reply.send(next.clone());
            let Ok(page) = next else { return };
            (previous, next, next_number) = (page, next_page(), number + 1);
        } else if Some(number) == next_number.checked_sub(1) {
            let _ = reply.send(Ok(previous.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    fn open(pins: &Pins, pages: Vec<Page>) -> Result<u64, ExportError> {
        let mut pages = pages.into_iter();
        pins.open(HOUR, move || pages.next().unwrap_or(Ok(Bytes::new())))
    }

    #[test]
    fn only_the_next_and_the_previous_page_can_be_read() {
        let pins = Pins::default();
        let id = open(&pins, vec![Ok("a".into()), Ok("b".into())]).unwrap();
        let pages = [u64::MAX, 1, 0, 0, 1, 0, 3, 1, 2, 2].map(|number| pins.read(id, number).ok());
        let [a, b, end] = ["a", "b", ""].map(Some);
        let expected = [None, None, a, a, b, None, None, b, end, end];
        assert_eq!(pages, expected.map(|page| page.map(Bytes::from)));
    }

    #[test]
    fn no_page_follows_an_error() {
        let pins = Pins::default();
        let id = open(&pins, vec![Err(StorageError::Closed), Ok("b".into())]).unwrap();
        assert!(matches!(pins.read(id, 0), Err(ExportError::Storage(StorageError::Closed))));
        for number in [0, 1] {
            assert!(matches!(pins.read(id, number), Err(ExportError::Expired)));
        }
    }

    #[test]
    fn expired_and_closed_snapshots_are_released() {
        let pins = Pins::default();
        let (rows, released) = flume::unbounded();
        let next_page = move || rows.send(()).map(|()| Bytes::new()).or(Err(StorageError::Closed));
        let abandoned = pins.open(Duration::ZERO, next_page).unwrap();
        assert_eq!(released.iter().count(), 1);
        assert!(matches!(pins.read(abandoned, 0), Err(ExportError::Expired)));

        let [first, ..] = [(); PIN_COUNT_MAX].map(|()| open(&pins, Vec::new()).unwrap());
        assert!(matches!(open(&pins, Vec::new()), Err(ExportError::Busy)));
        pins.close(first);
        assert!(matches!(pins.read(first, 0), Err(ExportError::Expired)));
        open(&pins, Vec::new()).unwrap();
    }
}
