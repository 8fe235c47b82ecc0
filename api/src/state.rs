//! The state that the handlers of one shard share.

use std::{
    cell::{Cell, RefCell},
    ops::Deref,
    rc::Rc,
    sync::atomic::Ordering,
};

use jindou_core::{memory_budget::Queue, model::id::ChannelId, util::rejection_log::RejectionLog};

use crate::{
    auth::CONTENTS,
    backend::{
        admission::{Admission, Permit, Reservation},
        message::json_cache::MessageJsonCache,
    },
    client::gate::{Gate, Grant},
    manager::audit::BackendRate,
    node::Node,
    protocol::response::{ApiError, ApiResult, Rejection},
    request::ApiRequest,
    settings::ApiSettings,
};

/// The overall timeout of an HTTP request that makes sequential shard requests, each of which could
/// take nearly as long.
const REQUEST_TIMEOUT_MS: u64 = 6_000;
/// The subject of a rejection is untrusted input, so the log truncates it.
const SUBJECT_CHARS_MAX: usize = 64;

/// The first argument of handlers that may administer the node.
pub(crate) struct ApiState {
    pub(crate) node: Rc<dyn Node>,
    messaging: Messaging,
}

impl Deref for ApiState {
    type Target = Messaging;

    fn deref(&self) -> &Messaging {
        &self.messaging
    }
}

#[cfg(test)]
impl std::ops::DerefMut for ApiState {
    fn deref_mut(&mut self) -> &mut Messaging {
        &mut self.messaging
    }
}

/// The first argument of handlers that clients may call. It cannot reach administration. Each client
/// API request has its own.
pub(crate) struct Messaging {
    pub(crate) node: Gate,
    shared: Rc<ShardState>,
}

impl Deref for Messaging {
    type Target = ShardState;

    fn deref(&self) -> &ShardState {
        &self.shared
    }
}

#[cfg(test)]
impl std::ops::DerefMut for Messaging {
    #[expect(clippy::expect_used, reason = "tests")]
    fn deref_mut(&mut self) -> &mut ShardState {
        Rc::get_mut(&mut self.shared).expect("no client request is in flight")
    }
}

/// The part of [`Messaging`] that outlives a request.
pub(crate) struct ShardState {
    pub(crate) settings: ApiSettings,
    /// Shared with responses that are being serialized.
    pub(crate) message_cache: Rc<MessageJsonCache>,
    pub(crate) admission: Admission,
    pub(crate) rejection_log: RefCell<RejectionLog>,
    pub(crate) audit_rate: BackendRate,
    /// Whether a reply has shown that all nodes accept `Request::ReadAs`.
    pub(crate) can_read_as: Cell<bool>,
    /// Whether this shard has announced a retention policy with a `max_age`.
    pub(crate) has_age_limit: Cell<bool>,
    /// The arguments of [`Self::sweep_soon`] that the retention job has not picked up yet.
    pub(crate) trimmed: RefCell<Vec<(ChannelId, u64)>>,
}

impl ApiState {
    pub(crate) fn new(node: Box<dyn Node>, settings: ApiSettings) -> Self {
        let limits = settings.queue_limits;
        let shared = ShardState {
            admission: Admission::new(limits.get(Queue::Sends), limits.get(Queue::Requests)),
            settings,
            message_cache: Rc::default(),
            rejection_log: RefCell::default(),
            audit_rate: BackendRate::default(),
            can_read_as: Cell::default(),
            has_age_limit: Cell::default(),
            trimmed: RefCell::default(),
        };
        let node = Rc::<dyn Node>::from(node);
        let messaging = Messaging { node: Gate::open(node.clone()), shared: Rc::new(shared) };
        Self { node, messaging }
    }
}

impl Messaging {
    /// The state for one client API request.
    pub(crate) fn for_client(&self, grant: Grant) -> Self {
        Self { node: self.node.restricted(grant), shared: self.shared.clone() }
    }

    /// The deadline of a request that starts now, for [`Node::request_until`].
    pub(crate) fn deadline_ms(&self) -> u64 {
        self.node.now().mono_ms + REQUEST_TIMEOUT_MS
    }

    /// Whether the caller may read message payloads.
    pub(crate) fn may_read_payloads(&self, req: &ApiRequest) -> bool {
        req.caller.may_read(&self.settings.login.users, CONTENTS)
    }

    /// Logs a rejected request. Repeats are rate-limited.
    pub(crate) fn log_rejection(&self, operation: &str, subject: &str, reason: &str) {
        let now_ms = self.node.now().mono_ms;
        if self.rejection_log.borrow_mut().should_warn((operation, subject, reason), now_ms) {
            let client: String = subject.chars().take(SUBJECT_CHARS_MAX).collect();
            tracing::warn!(operation, client, reason, "request rejected");
        }
    }

    /// Logs a rate-limited warning about a likely mistake by the caller.
    pub(crate) fn warn_rate_limited(&self, text: &'static str) {
        if self.rejection_log.borrow_mut().should_warn(text, self.node.now().mono_ms) {
            tracing::warn!("{text}");
        }
    }

    /// Waits until this request's message or stream event is admitted.
    pub(crate) async fn admit(
        &self,
        req: &ApiRequest,
        channel: &ChannelId,
        size: usize,
    ) -> Result<Permit<'_>, ApiError> {
        let admitted =
            self.admission.admit(|| self.node.now().mono_ms, req.client, channel, size).await;
        admitted.map_err(|rejection| self.admission_error(rejection))
    }

    /// Runs a handler that reads many channels, once the request is admitted.
    pub(crate) async fn run_sync(
        &self,
        req: &ApiRequest,
        handler: impl AsyncFnOnce(&Self, &ApiRequest) -> ApiResult,
    ) -> ApiResult {
        // Clients have a window of their own, and must not occupy the backends'.
        if self.is_client() {
            return handler(self, req).await;
        }
        let admitted = self.admission.admit_sync(|| self.node.now().mono_ms, req.body.len()).await;
        let _reservation = admitted.map_err(|rejection| self.admission_error(rejection))?;
        handler(self, req).await.map_err(ApiError::for_read)
    }

    /// Waits until a client's request is admitted. `is_sync` marks one that reads many channels.
    pub(crate) async fn admit_client(
        &self,
        size: usize,
        is_sync: bool,
    ) -> Result<Reservation<'_>, ApiError> {
        let admitted = self.admission.admit_client(|| self.node.now().mono_ms, size, is_sync).await;
        admitted.map_err(ApiError::Rejected)
    }

    /// Waits for a turn of the shard that has room for a client's request.
    pub(crate) async fn pace_client(&self) -> Result<(), ApiError> {
        let paced = self.admission.pace_client(|| self.node.now().mono_ms, self.node.yield_now());
        paced.await.map_err(ApiError::Rejected)
    }

    fn admission_error(&self, rejection: Rejection) -> ApiError {
        self.settings.admission_timeouts.fetch_add(1, Ordering::Relaxed);
        ApiError::Rejected(rejection)
    }
}
