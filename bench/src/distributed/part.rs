//! The generator threads of one machine, and each one's connection to the coordinator.

use std::{
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc::{Receiver, Sender, TryRecvError, channel},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

use anyhow::{anyhow, bail};
use serde::{Serialize, de::DeserializeOwned};

use super::{Event, Job};
use crate::{
    args::{Command, try_parse},
    client::Sink,
    engine::{Engine, connections::Connections as _, driver::NullSink},
    report::progress::{ProgressHandle, ProgressLine},
    stats::process::Usage,
};

/// How often a part with open connections checks for a message.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// One generator thread.
pub(crate) struct Part {
    /// Its position among the parts of all machines.
    pub(crate) index: usize,
    pub(crate) count: usize,
    /// The run's unique ID and the origin of its timestamps, which all parts share.
    pub(crate) run: u64,
    pub(crate) clock: Instant,
    progress: Option<Arc<ProgressLine>>,
    input: Mutex<Receiver<Arc<str>>>,
    output: Sender<Event>,
}

/// Range number `index` of `count` that divide `0..total` evenly. Larger ones come first.
pub(crate) fn share(total: usize, index: usize, count: usize) -> Range<usize> {
    let start = |index: usize| total / count * index + index.min(total % count);
    start(index)..start(index + 1)
}

impl Part {
    pub(crate) fn share(&self, total: usize) -> Range<usize> {
        share(total, self.index, self.count)
    }

    pub(crate) fn progress(&self) -> ProgressHandle<'_> {
        self.progress.as_deref().map(|line| (line, self.index))
    }

    pub(crate) fn send(&self, message: &impl Serialize) {
        self.send_json(serde_json::to_string(message).map_err(Into::into));
    }

    /// Sends an encoded message, or fails the run.
    pub(crate) fn send_json(&self, message: anyhow::Result<String>) {
        // Fails only once the run has ended.
        let _ = self.output.send((self.index, message.map_err(|error| format!("{error:#}"))));
    }

    /// Samples this thread, and lets the coordinator's `Fleet::usage` sample the server.
    pub(crate) fn mark(&self) -> Usage {
        let usage = Usage::of_generator();
        self.send(&usage.own);
        usage
    }

    /// Waits for the next broadcast.
    pub(crate) fn recv<T: DeserializeOwned>(&self) -> anyhow::Result<T> {
        let text = self.input.lock().unwrap_or_else(PoisonError::into_inner).recv()?;
        Ok(serde_json::from_str(&text)?)
    }

    /// Like [`Self::recv`], and keeps the clients online meanwhile.
    pub(crate) fn hold<T: DeserializeOwned>(
        &self,
        engine: &mut Engine<'_>,
        sink: &mut impl Sink,
    ) -> anyhow::Result<T> {
        loop {
            match self.input.lock().unwrap_or_else(PoisonError::into_inner).try_recv() {
                Ok(text) => return Ok(serde_json::from_str(&text)?),
                Err(TryRecvError::Empty) => engine.turn(POLL_INTERVAL, sink)?,
                Err(TryRecvError::Disconnected) => bail!("the run has ended"),
            }
            engine.flush();
        }
    }

    /// Sends the result, and stays online to the end so that no disconnect is measured.
    pub(crate) fn finish(
        &self,
        engine: &mut Engine<'_>,
        result: &impl Serialize,
    ) -> anyhow::Result<()> {
        self.send(result);
        self.hold(engine, &mut NullSink)
    }
}

/// The parts of this machine. Dropping it stops them and waits for them.
pub(super) struct Threads {
    inputs: Vec<Sender<Arc<str>>>,
    handles: Vec<JoinHandle<()>>,
    stop: Arc<AtomicBool>,
}

impl Threads {
    pub(super) fn start(
        job: &Job,
        clock: Instant,
        progress: Option<ProgressLine>,
        output: Sender<Event>,
    ) -> anyhow::Result<Self> {
        let command = try_parse(job.argv.iter().map(Into::into)).map_err(anyhow::Error::msg)?;
        let Command::Run(mut workload) = command else { bail!("not a workload") };
        let common = workload.common_mut();
        common.threads = job.threads;
        let (count, stop, progress) = (common.parts(), common.stop.clone(), progress.map(Arc::new));
        let mut threads = Threads { inputs: Vec::new(), handles: Vec::new(), stop };
        for index in share(count, job.machine, common.machines()) {
            let (sender, input) = channel();
            let (workload, progress, output) = (workload.clone(), progress.clone(), output.clone());
            let part =
                Part { index, count, run: job.run, clock, progress, input: input.into(), output };
            threads.inputs.push(sender);
            threads.handles.push(std::thread::Builder::new().spawn(move || {
                let result = catch_unwind(AssertUnwindSafe(|| crate::generate(&workload, &part)));
                if let Err(error) = result.unwrap_or_else(|_| Err(anyhow!("a thread panicked"))) {
                    part.send_json(Err(error));
                }
            })?);
        }
        Ok(threads)
    }

    pub(super) fn broadcast(&self, message: &str) {
        let message = Arc::from(message);
        // A part that has ended has reported why.
        self.inputs.iter().for_each(|input| _ = input.send(Arc::clone(&message)));
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stop.store(true, Relaxed);
        self.inputs.clear();
        self.handles.drain(..).for_each(|thread| _ = thread.join());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_even_and_complete() {
        assert_eq!([0, 1, 2].map(|index| share(5, index, 3)), [0..2, 2..4, 4..5]);
        assert_eq!([0, 1].map(|index| share(1, index, 2)), [0..1, 1..1]);
    }
}
