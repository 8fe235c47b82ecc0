//! The coordinator's handle on all parts of a workload.

use std::{
    collections::VecDeque,
    sync::mpsc::{Receiver, Sender, channel},
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow, bail, ensure};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    CLOCK_SAMPLES, ControlMessage, Event, Job, VERSION,
    link::{Link, Side, read_secret},
    part::Threads,
};
use crate::{
    args::CommonArgs,
    engine::{nanos, schedule::Window},
    http::connect,
    report::progress::ProgressLine,
    stats::process::Usage,
    workload::setup::{new_run_id, prepare},
};

/// Time for a window to reach every part before it starts.
const LEAD_TIME: Duration = Duration::from_millis(100);
/// How long agents get to close their connections, so that they are free for the next run.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The parts of a run. Dropping it stops them.
pub(crate) struct Fleet<'a> {
    common: &'a CommonArgs,
    clock: Instant,
    /// Parts per machine.
    threads: usize,
    local: Option<Threads>,
    agents: Vec<Link>,
    events: Receiver<Event>,
    /// Unread messages by part.
    queues: Vec<VecDeque<String>>,
}

impl<'a> Fleet<'a> {
    /// Starts `threads` parts on each agent, or else locally. The progress line counts `unit`.
    pub(crate) fn start(
        common: &'a CommonArgs,
        clock: Instant,
        threads: usize,
        connections: usize,
        unit: &'static str,
    ) -> anyhow::Result<Self> {
        let count = threads.saturating_mul(common.machines());
        ensure!(connections >= count, "fewer connections than generator threads ({count})");
        if common.agents.is_empty() {
            prepare(common)?;
        }
        let ((output, events), run) = (channel(), new_run_id(common.seed));
        let job = |machine| Job { argv: common.argv.clone(), run, machine, threads };
        let queues = vec![VecDeque::new(); count];
        let mut fleet =
            Fleet { common, clock, threads, local: None, agents: Vec::new(), events, queues };
        if common.agents.is_empty() {
            let progress = ProgressLine::if_terminal(threads, connections, unit);
            fleet.local = Some(Threads::start(&job(0), clock, progress, output)?);
            return Ok(fleet);
        }
        // Dropped before `fleet` on an error, because `drop` waits for every sender.
        let outputs = vec![output; common.machines()];
        for (machine, (name, output)) in common.agents.iter().zip(outputs).enumerate() {
            fleet.add_agent(name, job(machine), output).with_context(|| format!("agent {name}"))?;
        }
        Ok(fleet)
    }

    fn add_agent(&mut self, name: &str, job: Job, output: Sender<Event>) -> anyhow::Result<()> {
        let path = self.common.secret.as_ref();
        let secret = read_secret(path.context("--agents requires --secret")?)?;
        let mut link = Link::new(connect(name)?, Side::Coordinator, &secret)?;
        link.send(&ControlMessage::Version(vec![VERSION.to_owned()]))?;
        for _ in 0..CLOCK_SAMPLES {
            let is_accepted = matches!(link.recv()?, ControlMessage::GetTime);
            ensure!(is_accepted, "version mismatch: every agent must run {VERSION}");
            link.send(&ControlMessage::Time(self.clock.elapsed()))?;
        }
        let first = job.machine * job.threads;
        link.send(&ControlMessage::Start(job))?;
        self.agents.push(link.writer()?);
        std::thread::Builder::new().spawn(move || {
            let reason = loop {
                match link.recv() {
                    Ok(ControlMessage::FromPart(event)) => output.send(event)?,
                    Ok(ControlMessage::Failed(reason)) => break reason,
                    Ok(_) => break "unexpected message".to_owned(),
                    Err(error) => break format!("{error:#}"),
                }
            };
            output.send((first, Err(reason)))
        })?;
        Ok(())
    }

    /// Sends a message to every part.
    pub(crate) fn broadcast(&mut self, message: &impl Serialize) -> anyhow::Result<()> {
        let text = serde_json::to_string(message)?;
        self.local.iter().for_each(|threads| threads.broadcast(&text));
        let message = ControlMessage::ToParts(text);
        let mut agents = self.agents.iter_mut().zip(&self.common.agents);
        agents.try_for_each(|(link, name)| link.send(&message).context(format!("agent {name}")))
    }

    /// The next message of each part. Fails as soon as any part does.
    pub(crate) fn collect<T: DeserializeOwned>(&mut self) -> anyhow::Result<Vec<T>> {
        while self.queues.iter().any(VecDeque::is_empty) {
            let (index, message) = self.events.recv().context("the generator stopped")?;
            let message =
                message.map_err(|reason| match self.common.agents.get(index / self.threads) {
                    Some(name) => anyhow!("agent {name}: {reason}"),
                    None => anyhow!(reason),
                })?;
            let Some(queue) = self.queues.get_mut(index) else { bail!("unknown part {index}") };
            queue.push_back(message);
        }
        let messages = self.queues.iter_mut().filter_map(VecDeque::pop_front);
        messages.map(|text| Ok(serde_json::from_str(&text)?)).collect()
    }

    /// Broadcasts a request and collects the responses.
    pub(crate) fn call<T: DeserializeOwned>(
        &mut self,
        request: &impl Serialize,
    ) -> anyhow::Result<Vec<T>> {
        self.broadcast(request)?;
        self.collect()
    }

    /// Samples the server and all generators, once every part has called `Part::mark`.
    pub(crate) fn usage(&mut self) -> anyhow::Result<Usage> {
        let times = self.collect::<Duration>()?;
        let own = times.chunks(self.threads).filter_map(|machine| machine.iter().max()).sum();
        Ok(Usage { own, ..Usage::read(self.common) })
    }

    /// A window that all parts can start together.
    pub(crate) fn window(&self, warmup: Duration, duration: Duration) -> Window {
        Window::new(nanos(self.clock.elapsed() + LEAD_TIME), warmup, duration)
    }
}

impl Drop for Fleet<'_> {
    fn drop(&mut self) {
        self.local = None;
        self.agents.iter().for_each(Link::close);
        while self.events.recv_timeout(STOP_TIMEOUT).is_ok() {}
    }
}
