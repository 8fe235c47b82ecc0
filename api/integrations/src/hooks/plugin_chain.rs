//! Runs client messages through the moderating plugins in order (docs/develop/plugins.md#moderation). No
//! thread blocks: each response callback invokes the next plugin.

use std::{
    error::Error,
    sync::{Arc, OnceLock, PoisonError, RwLock},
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

use super::{Job, Pipeline};

/// The plugin host's side of the chain.
pub trait ModeratingPlugins: Send + Sync {
    /// The IDs of the connected plugins that moderate messages, in priority order.
    fn moderators(&self) -> Vec<String>;
    fn is_connected(&self, id: &str) -> bool;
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
    #[error("returned no verdict: {0}")]
    Request(Box<dyn Error>),
    #[error("returned an invalid response: {0}")]
    InvalidResponse(Box<dyn Error>),
}

/// The plugins that moderate messages.
pub(super) struct PluginChain {
    plugins: OnceLock<Box<dyn ModeratingPlugins>>,
    /// Plugin IDs in priority order.
    moderators: RwLock<Arc<[String]>>,
    /// Whether another hook keeps moderation enabled without plugins.
    is_always_on: bool,
    /// Total time for all plugins.
    timeout: Duration,
}

/// One message's progress through the chain.
struct ChainRun {
    job: Job,
    moderators: Arc<[String]>,
    /// Index of the next plugin.
    index: usize,
    /// The reason code from the previous plugin.
    reason: u32,
    deadline: Instant,
}

impl PluginChain {
    pub(super) fn new(is_always_on: bool, timeout: Duration) -> Self {
        let (plugins, moderators) = (OnceLock::new(), RwLock::default());
        Self { plugins, moderators, is_always_on, timeout }
    }

    fn moderators(&self) -> Arc<[String]> {
        self.moderators.read().unwrap_or_else(PoisonError::into_inner).clone()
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
        // Hold the lock while notifying, so that shards receive concurrent updates in order.
        let mut moderators = self.chain.moderators.write().unwrap_or_else(PoisonError::into_inner);
        *moderators = plugins.moderators().into();
        let enabled = !moderators.is_empty();
        if !self.chain.is_always_on {
            self.shards.broadcast(|| Event::Hooks { enabled });
        }
    }

    /// Passes messages that cleared the other hooks to the plugins.
    pub(super) fn run_plugins(self: &Arc<Self>, jobs: Vec<Job>) {
        let moderators = self.chain.moderators();
        if moderators.is_empty() {
            return self.shards.send_all(jobs.iter().map(|job| job.finish(Verdict::Pass)));
        }
        let deadline = Instant::now() + self.chain.timeout;
        for job in jobs {
            let moderators = moderators.clone();
            self.advance(ChainRun {
                job,
                moderators,
                index: 0,
                reason: Code::Success as u32,
                deadline,
            });
        }
    }

    /// Invokes the next plugin, or reports the final verdict.
    fn advance(self: &Arc<Self>, mut run: ChainRun) {
        let Some(plugins) = self.chain.plugins.get() else {
            return self.shards.send_all([run.finish()]);
        };
        // A plugin may have disconnected since the list was built.
        let is_connected = |no: &String| plugins.is_connected(no);
        let mut left = run.moderators.iter().enumerate().skip(run.index);
        let Some((index, no)) = left.find(|(_, no)| is_connected(no)) else {
            return self.shards.send_all([run.finish()]);
        };
        let no = no.clone();
        run.index = index;
        let left = run.deadline.saturating_duration_since(Instant::now());
        let (message, session) = (run.job.message.clone(), run.job.session.clone());
        let (reason, pipeline) = (run.reason, self.clone());
        let plugin_no = no.clone();
        let callback = move |response| pipeline.on_plugin_response(run, &plugin_no, response);
        plugins.moderate(&no, &message, &session, reason, left, Box::new(callback));
    }

    fn on_plugin_response(
        self: &Arc<Self>,
        mut run: ChainRun,
        no: &str,
        response: Result<PluginVerdict, ModerationError>,
    ) {
        match response {
            Ok(PluginVerdict { payload, reason }) => {
                if !payload.is_empty() && payload != run.job.message.payload {
                    run.job.set_payload(payload);
                }
                run.reason = reason;
                run.index += 1;
                self.advance(run);
            }
            Err(error) => self.fail(run, &format!("plugin {no} {error}")),
        }
    }

    /// Handles a missing verdict: continues with the next plugin if the channel type fails open and
    /// time remains.
    fn fail(self: &Arc<Self>, mut run: ChainRun, reason: &str) {
        self.warn_throttled(reason);
        if !self.fail_open.contains(run.job.message.channel.kind) {
            return self.shards.send_all([run.job.finish(Verdict::Unknown)]);
        }
        run.job.is_unmoderated = true;
        if Instant::now() >= run.deadline {
            return self.shards.send_all([run.finish()]);
        }
        run.index += 1;
        self.advance(run);
    }
}

impl ChainRun {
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
