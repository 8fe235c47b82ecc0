//! Runs client messages through the moderating plugins in order (docs/develop/plugins.md#moderation). No
//! thread blocks: each response callback invokes the next plugin. A message whose next plugin is
//! starting waits in `hold`.

mod hold;

use std::{
    error::Error,
    sync::{Arc, Mutex, OnceLock, PoisonError, RwLock},
    time::{Duration, Instant},
};

use bytes::Bytes;
use jindou_core::{
    effect::Event,
    model::{
        hook::{SenderSession, Verdict},
        id::ShardId,
        message::SharedMessage,
    },
    protocol::reason_code::Code,
};

use self::hold::{HoldQueue, Permit};
use super::{HookSettings, Job, Pipeline};

/// The plugin host's side of the chain.
pub trait ModeratingPlugins: Send + Sync {
    /// The plugins that must moderate a message, running or not, in priority order.
    fn moderators(&self) -> Vec<Moderator>;
    /// Requests a verdict, passing on the previous plugin's `reason`. The callback runs within
    /// `timeout`, usually on another thread.
    fn moderate(
        &self,
        id: &str,
        message: &SharedMessage,
        session: &SenderSession,
        reason: u32,
        timeout: Duration,
        callback: ModerationCallback,
    );
}

/// A plugin that moderates messages.
#[derive(Clone, Debug)]
pub struct Moderator {
    pub id: Arc<str>,
    /// Whether it accepts requests.
    pub is_ready: bool,
}

pub type ModerationCallback = Box<dyn FnOnce(Result<PluginVerdict, ModerationError>) + Send>;

/// One plugin's response.
pub struct PluginVerdict {
    /// The replacement payload; empty if unchanged.
    pub payload: Bytes,
    /// The reason code; 0 and 1 accept the message.
    pub reason: u32,
}

/// A plugin's failure to return a verdict.
#[derive(Debug, thiserror::Error)]
pub enum ModerationError {
    /// The request can be repeated once the plugin is back.
    #[error("is not running")]
    NotRunning,
    #[error("was not reached within plugin.timeout")]
    NoTimeLeft,
    /// `output` is the plugin's own error text, which may contain messages.
    #[error("returned no verdict: {cause}")]
    Request { cause: String, output: Option<String> },
    #[error("returned an invalid response: {0}")]
    InvalidResponse(Box<dyn Error>),
}

/// The plugins that moderate messages.
pub(super) struct PluginChain {
    plugins: OnceLock<Box<dyn ModeratingPlugins>>,
    /// In priority order.
    stages: RwLock<Arc<[Stage]>>,
    /// Serializes updates, so that shards receive them in order.
    updating: Mutex<()>,
    held: HoldQueue,
    /// Whether another hook keeps moderation enabled without plugins.
    is_always_on: bool,
    /// Total time for all plugins.
    timeout: Duration,
    /// How long messages wait for a plugin that is not ready.
    start_timeout: Duration,
}

/// One plugin in the chain.
struct Stage {
    id: Arc<str>,
    /// When messages stop waiting for it; `None` while it is ready.
    hold_until: Option<Instant>,
}

/// One message's progress through the chain, which may change meanwhile.
struct ChainRun {
    job: Job,
    /// The plugins that have responded or failed.
    visited: Vec<Arc<str>>,
    /// The reason code from the previous plugin.
    reason: u32,
    /// The deadline for responses; renewed after a hold.
    deadline: Instant,
    /// Limits the total time on hold.
    hold_until: Instant,
    permit: Option<Permit>,
}

#[derive(PartialEq, Eq)]
enum Step {
    Call(Arc<str>),
    Hold,
    /// This plugin did not become ready in time.
    Fail(Arc<str>),
    Finish,
}

impl PluginChain {
    pub(super) fn new(settings: &HookSettings) -> Self {
        Self {
            plugins: OnceLock::new(),
            stages: RwLock::default(),
            updating: Mutex::default(),
            held: HoldQueue::new(),
            is_always_on: settings.before_send.is_some() || settings.words.is_some(),
            timeout: settings.plugin_timeout,
            start_timeout: settings.plugin_start_timeout,
        }
    }

    fn stages(&self) -> Arc<[Stage]> {
        self.stages.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Pipeline {
    pub(super) fn set_plugins(&self, plugins: Box<dyn ModeratingPlugins>) {
        // Set only once: a node has one plugin host.
        let _ = self.chain.plugins.set(plugins);
        self.plugins_changed();
    }

    /// Rebuilds the chain and notifies the shards whether moderation is enabled.
    pub(super) fn plugins_changed(&self) {
        let Some(plugins) = self.chain.plugins.get() else {
            return;
        };
        let _updating = self.chain.updating.lock().unwrap_or_else(PoisonError::into_inner);
        let before = self.chain.stages();
        let stage = |Moderator { id, is_ready }| {
            let known = before.iter().find(|stage| stage.id == id).and_then(|it| it.hold_until);
            let hold_until = known.unwrap_or_else(|| Instant::now() + self.chain.start_timeout);
            Stage { id, hold_until: (!is_ready).then_some(hold_until) }
        };
        let stages: Arc<[Stage]> = plugins.moderators().into_iter().map(stage).collect();
        let (was_enabled, enabled) = (!before.is_empty(), !stages.is_empty());
        *self.chain.stages.write().unwrap_or_else(PoisonError::into_inner) = stages;
        if enabled != was_enabled && !self.chain.is_always_on {
            self.shards.broadcast(|| Event::Hooks { enabled });
        }
    }

    /// Passes messages that cleared the other hooks to the plugins.
    pub(super) fn run_plugins(self: &Arc<Self>, jobs: Vec<Job>) {
        if self.chain.stages().is_empty() {
            return self.shards.send_all(jobs.iter().map(|job| job.finish(Verdict::Pass)));
        }
        let now = Instant::now();
        for job in jobs {
            self.advance(ChainRun {
                job,
                visited: Vec::new(),
                reason: Code::Success as u32,
                deadline: now + self.chain.timeout,
                hold_until: now + self.chain.start_timeout,
                permit: None,
            });
        }
    }

    /// Invokes or awaits the next plugin, or reports the final verdict.
    fn advance(self: &Arc<Self>, run: ChainRun) {
        let Some(plugins) = self.chain.plugins.get() else {
            return self.shards.send_all([run.finish()]);
        };
        let now = Instant::now();
        let id = match run.next_step(&self.chain.stages(), now) {
            Step::Call(id) => id,
            Step::Hold => return self.chain.held.push(run),
            Step::Fail(id) => return self.fail(run, id, &ModerationError::NotRunning),
            Step::Finish => return self.shards.send_all([run.finish()]),
        };
        let left = run.deadline.saturating_duration_since(now);
        if left.is_zero() {
            return self.fail(run, id, &ModerationError::NoTimeLeft);
        }
        let (message, session) = (run.job.message.clone(), run.job.session.clone());
        let (reason, pipeline, called) = (run.reason, self.clone(), id.clone());
        let callback = move |response| pipeline.on_plugin_response(run, called, response);
        plugins.moderate(&id, &message, &session, reason, left, Box::new(callback));
    }

    fn on_plugin_response(
        self: &Arc<Self>,
        mut run: ChainRun,
        id: Arc<str>,
        response: Result<PluginVerdict, ModerationError>,
    ) {
        match response {
            Ok(PluginVerdict { payload, reason }) => {
                if !payload.is_empty() && payload != run.job.message.payload {
                    run.job.set_payload(payload);
                }
                run.reason = reason;
                run.visited.push(id);
                self.advance(run);
            }
            Err(ModerationError::NotRunning) if Instant::now() < run.hold_until => {
                self.chain.held.push(run);
            }
            Err(error) => self.fail(run, id, &error),
        }
    }

    /// Handles a missing verdict: continues with the next plugin if the message fails open.
    fn fail(self: &Arc<Self>, mut run: ChainRun, id: Arc<str>, error: &ModerationError) {
        let output = if let ModerationError::Request { output, .. } = error {
            output.as_deref()
        } else {
            None
        };
        self.warn_with_output(&format!("plugin {id} {error}"), output);
        if self.apply_failure_policy(&mut run.job) {
            run.visited.push(id);
            self.advance(run);
        }
    }
}

impl ChainRun {
    fn next_step(&self, stages: &[Stage], now: Instant) -> Step {
        let Some(stage) = stages.iter().find(|stage| !self.visited.contains(&stage.id)) else {
            return Step::Finish;
        };
        match stage.hold_until {
            None => Step::Call(stage.id.clone()),
            Some(until) if now < until.min(self.hold_until) => Step::Hold,
            Some(_) => Step::Fail(stage.id.clone()),
        }
    }

    /// Derives the verdict from the last reason code. v2 plugins pass a message by leaving it
    /// unchanged or 0.
    fn finish(&self) -> (ShardId, Event) {
        self.job.finish(if self.reason <= Code::Success as u32 {
            Verdict::Pass
        } else {
            Verdict::Reject(u8::try_from(self.reason).unwrap_or(Code::SystemError.into()))
        })
    }
}

#[cfg(test)]
mod tests;
