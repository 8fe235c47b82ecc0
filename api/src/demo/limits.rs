//! The demo's caps (docs/develop/demo.md#limits), and the rate limiters that a node's shards share.
//! The limits of sends are in [`jindou_core::model::demo`].

use std::{
    hash::{BuildHasher as _, Hash, RandomState},
    pin::pin,
    sync::{Mutex, PoisonError},
};

use futures::future::{Either, select};
use jindou_core::{model::id::Name, shard::TokenBuckets};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::{
    client::{ClientApiSettings, limits::UserPermit},
    node::Node,
    protocol::{error_code::ErrorCode, response::ApiError},
};

/// Accounts, including names that were only addressed. Every member and every reaction belongs to
/// one, so this caps them too.
pub(super) const ACCOUNTS_MAX: u8 = 100;
/// Person chats, groups and rooms together.
pub(super) const CHANNELS_MAX: u8 = 200;
/// The messages that retention keeps in a channel.
pub(super) const MESSAGES_MAX: u64 = 100;
/// The bytes of a name.
pub(super) const NAME_SIZE_MAX: usize = 64;
/// The bytes of an edit's body. Its payload, in base64, stays below the size of a message.
pub(super) const EDIT_BODY_SIZE_MAX: usize = 40 << 10;
/// The bytes of a streamed text, and the deltas that it is split into.
pub(super) const STREAM_SIZE_MAX: usize = 2 << 10;
pub(super) const STREAM_DELTAS_MAX: usize = 30;
/// An account's allowance for the costs in [`super::routes`], per node.
const COST_PER_SECOND: u32 = 4;
const COST_BURST_S: u64 = 64;
/// A node assigns one ID at a time, after this delay, because each may hash a password on a shard
/// and cause an eviction.
const TURN_DELAY_MS: u64 = 20;
/// The longest that a request waits for its turn.
const TURN_WAIT_MS_MAX: u64 = 10_000;
/// The queues in which callers wait for their turn.
const LANE_COUNT: usize = 256;
/// The device flag of demo tokens: web.
pub(super) const DEVICE_FLAG: u8 = 1;

/// The demo's state on one node.
#[derive(Debug)]
pub struct DemoLimits {
    /// The client API's defaults, whatever `clientApi` says.
    pub(super) client: ClientApiSettings,
    costs: Mutex<TokenBuckets<Name>>,
    hasher: RandomState,
    lanes: [Semaphore; LANE_COUNT],
    turns: Semaphore,
}

impl Default for DemoLimits {
    fn default() -> Self {
        let device_flags = Some(vec![DEVICE_FLAG]);
        Self {
            client: ClientApiSettings { device_flags, ..ClientApiSettings::default() },
            costs: Mutex::new(TokenBuckets::with_burst(COST_PER_SECOND, COST_BURST_S)),
            hasher: RandomState::new(),
            lanes: std::array::from_fn(|_| Semaphore::new(1)),
            turns: Semaphore::new(1),
        }
    }
}

pub(super) fn limited(text: &str) -> ApiError {
    ApiError::Coded(ErrorCode::RateLimited, format!("{text}; try again shortly"))
}

impl DemoLimits {
    /// Charges a request to an authenticated account.
    pub(super) fn acquire(
        &self,
        uid: &Name,
        cost: u32,
        now_ms: u64,
    ) -> Result<UserPermit, ApiError> {
        let permit = self.client.limits.acquire(uid, 0, self.client.rate_max, now_ms)?;
        let mut costs = self.costs.lock().unwrap_or_else(PoisonError::into_inner);
        if cost > 0 && !costs.try_spend(uid, cost, now_ms.saturating_mul(1_000)) {
            return Err(limited("this demo account has made too many changes"));
        }
        Ok(permit)
    }

    /// Callers take turns, so a flood delays only the requests of its own address or account.
    pub(super) async fn await_turn(
        &self,
        node: &dyn Node,
        caller: impl Hash,
    ) -> Result<[SemaphorePermit<'_>; 2], ApiError> {
        let index = usize::try_from(self.hasher.hash_one(caller)).unwrap_or(0) % LANE_COUNT;
        let acquire = pin!(async {
            let lane = self.lanes.get(index)?.acquire().await.ok()?;
            Some([lane, self.turns.acquire().await.ok()?])
        });
        let Either::Left((Some(turn), _)) = select(acquire, node.sleep(TURN_WAIT_MS_MAX)).await
        else {
            return Err(limited("too many demo requests are waiting"));
        };
        node.sleep(TURN_DELAY_MS).await;
        Ok(turn)
    }
}
