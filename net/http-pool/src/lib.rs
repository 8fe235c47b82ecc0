//! Closes pooled outbound HTTP connections that the server has closed. ureq examines an agent's pool
//! only during its requests, so the sockets of an idle agent would stay in `CLOSE_WAIT`.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    thread,
    time::Duration,
};

use ureq::{
    Error,
    unversioned::transport::{
        Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
    },
};

/// The size of a connection's input and output buffers. It exceeds ureq's limit for response headers.
/// With ureq's 128 KiB, each idle connection could pin one of mimalloc's 4 MiB pages.
pub const BUFFER_SIZE: usize = 80 << 10;

const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// Holds a connection between two requests.
type IdleSlot = Mutex<Option<Box<dyn Transport>>>;

/// One for each connection. The sweeping thread runs while there are any.
static SLOTS: Mutex<Vec<Weak<IdleSlot>>> = Mutex::new(Vec::new());

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn sweep() {
    loop {
        thread::sleep(SWEEP_INTERVAL);
        let mut slots = lock(&SLOTS);
        slots.retain(|slot| slot.strong_count() > 0);
        if slots.is_empty() {
            return;
        }
        for slot in slots.iter().filter_map(Weak::upgrade) {
            lock(&slot).take_if(|idle| !idle.is_open());
        }
    }
}

/// The last connector of a chain.
#[derive(Debug)]
pub struct IdleReaper;

impl<In: Transport> Connector<In> for IdleReaper {
    type Out = Box<dyn Transport>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        inner: Option<In>,
    ) -> Result<Option<Self::Out>, Error> {
        let Some(inner) = inner else { return Ok(None) };
        let (idle, mut slots) = (Arc::default(), lock(&SLOTS));
        if slots.is_empty() {
            thread::Builder::new().name("http-pool".into()).spawn(sweep)?;
        }
        slots.push(Arc::downgrade(&idle));
        let config = details.config;
        let spare = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        Ok(Some(Box::new(Pooled {
            is_tls: inner.is_tls(),
            active: Some(Box::new(inner)),
            idle,
            spare,
        })))
    }
}

#[derive(Debug)]
struct Pooled {
    is_tls: bool,
    active: Option<Box<dyn Transport>>,
    idle: Arc<IdleSlot>,
    /// For a request that has taken the connection just before the server closed it.
    spare: LazyBuffers,
}

impl Pooled {
    fn activate(&mut self) -> io::Result<&mut Box<dyn Transport>> {
        self.active = self.active.take().or_else(|| lock(&self.idle).take());
        self.active.as_mut().ok_or_else(|| io::ErrorKind::ConnectionReset.into())
    }
}

impl Transport for Pooled {
    fn buffers(&mut self) -> &mut dyn Buffers {
        // The next write reports a failure.
        let _ = self.activate();
        self.active.as_mut().map_or(&mut self.spare, Transport::buffers)
    }

    fn transmit_output(&mut self, size: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.activate()?.transmit_output(size, timeout)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.activate()?.await_input(timeout)
    }

    /// ureq calls this only when the connection enters or leaves the pool.
    fn is_open(&mut self) -> bool {
        let mut idle = lock(&self.idle);
        *idle = self.active.take().or_else(|| idle.take());
        idle.as_mut().is_some_and(Transport::is_open)
    }

    fn is_tls(&self) -> bool {
        self.is_tls
    }
}
