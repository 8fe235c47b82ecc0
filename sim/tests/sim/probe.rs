//! A client that a script controls. It is not part of the workload or its history.

use std::time::Duration;

use jindou_core::{model::id::NodeId, settings::VISITOR_SUFFIX};
use jindou_sim::{
    client::Client,
    history::SUCCESS,
    runner::script::{Controller, ScriptResult},
    runtime::now_ns,
};
use jindou_workload::{Channel, Connection as _, Event, Login};

pub(crate) struct Probe {
    pub(crate) uid: String,
    client: Client,
}

impl Probe {
    /// Logs in without a token. Where tokens are required, it is a visitor, and cannot send.
    pub(crate) async fn login(c: &Controller, node: NodeId, name: &str) -> Self {
        let uid = format!("{name}{VISITOR_SUFFIX}");
        let timeout = Duration::from_secs(3);
        let login = Login { uid: &uid, device: name, flag: 0, token: "", timeout };
        let client = Client::login(&c.cluster, node, &login, false, &mut c.rng(name)).await;
        Self { client: client.unwrap(), uid }
    }

    /// When the history would say that the session ended.
    pub(crate) fn end_time(&self) -> u64 {
        self.client.end_time(false)
    }

    /// Sends a direct message and waits until it is acknowledged.
    pub(crate) async fn send(&mut self, to: &Self, client_msg_no: &str) {
        self.client.send(&Channel::person(&to.uid), client_msg_no, b"text");
        let event = self.client.next(Duration::from_secs(3)).await;
        assert!(matches!(event, Some(Event::Ack { reason: SUCCESS, .. })), "{event:?}");
    }

    /// The `client_msg_no` of each message that has arrived or does so within this time. The session must stay open.
    pub(crate) async fn receive(&mut self, ms: u64) -> Vec<String> {
        let (mut received, end_ns) = (Vec::new(), now_ns() + ms * 1_000_000);
        while now_ns() < end_ns {
            match self.client.next(Duration::from_nanos(end_ns - now_ns())).await {
                Some(Event::Recv { message, .. }) => received.push(message.client_msg_no),
                Some(Event::Closed) => panic!("the session of {} was closed", self.uid),
                _ => {}
            }
        }
        received
    }

    pub(crate) async fn await_reported_online(&mut self, c: &Controller) -> ScriptResult {
        let poll = async {
            while !c.cluster.receiver.online().contains(&self.uid) {
                self.client.ping();
                self.receive(100).await;
            }
        };
        c.within("the session is reported online", poll).await
    }
}
