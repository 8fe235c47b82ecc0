//! A user writes to one recipient after another, and each blocks them. No message sent after the
//! block was acknowledged may be accepted.

use std::{rc::Rc, time::Duration};

use futures::future::join;
use jindou_history::SUCCESS;
use serde_json::json;

use crate::{
    Channel, NodeSelector, Phase, RETRY_DELAY, Workload, channel::PERSON, session::Session,
};

pub(crate) const SENDER: &str = "stranger";

pub(crate) async fn run(workload: Rc<Workload>) {
    let mut sender = Sender { route: NodeSelector::new(&workload, 0), session: None, count: 0 };
    let mut backend = NodeSelector::new(&workload, 1);
    while workload.phase() == Phase::Running {
        let recipient = Channel::person(&workload.plan.name(&format!("blocker{}", sender.count)));
        // Without this message, the first lookup races with the block.
        if backend.rng.chance(70) {
            sender.send(&recipient).await;
        }
        workload.pause(Phase::Running, Duration::from_millis(backend.rng.between(0, 1_000))).await;
        let (is_blocked, _) = join(block(&mut backend, &recipient), sender.send(&recipient)).await;
        let is_accepted = sender.send(&recipient).await == Some(SUCCESS);
        assert!(!(is_blocked && is_accepted), "{} got a message after blocking", recipient.id);
    }
}

/// Returns whether the block was acknowledged before the workload ended.
async fn block(route: &mut NodeSelector, recipient: &Channel) -> bool {
    let body = json!({"channel_id": recipient.id, "channel_type": PERSON, "uids": [SENDER]});
    while route.workload.phase() == Phase::Running {
        if route.workload.post(route.node(), "/channel/blacklist_add", &body).await.is_some() {
            return true;
        }
        route.fail_over();
        route.workload.pause(Phase::Running, RETRY_DELAY).await;
    }
    false
}

struct Sender {
    route: NodeSelector,
    session: Option<Session>,
    count: u64,
}

impl Sender {
    /// Returns the reason code, or `None` if the connection closes first.
    async fn send(&mut self, to: &Channel) -> Option<u8> {
        self.count += 1;
        let mut session = match self.session.take() {
            Some(session) => session,
            None => self.route.session(SENDER, 0, Phase::Running).await?,
        };
        session.client.send(to, &format!("{SENDER}-{}", self.count), b"hello");
        let reason = session.await_sendack().await;
        match reason {
            Some(_) => self.session = Some(session),
            None => self.route.fail_over(),
        }
        reason
    }
}
