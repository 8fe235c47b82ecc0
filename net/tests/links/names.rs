//! Peers that are named by DNS.

use std::{
    io,
    net::SocketAddr,
    sync::{Condvar, Mutex},
};

use bytes::Bytes;
use jindou_core::{effect::PeerState, model::id::NodeId};
use jindou_net::LinkError;

use super::cluster::{Node, NodeBuilder, Proxy};
use crate::common::{drivers, wait_until};

const NAME: &str = "peer.test:1";

#[derive(Clone, Copy, PartialEq)]
enum Dns {
    Answers(SocketAddr),
    Fails,
    Hangs,
}

static DNS: (Mutex<Dns>, Condvar) = (Mutex::new(Dns::Fails), Condvar::new());

fn set_dns(state: Dns) {
    *DNS.0.lock().unwrap() = state;
    DNS.1.notify_all();
}

fn resolve(_: &str) -> io::Result<Vec<SocketAddr>> {
    match *DNS.1.wait_while(DNS.0.lock().unwrap(), |state| *state == Dns::Hangs).unwrap() {
        Dns::Answers(address) => Ok(vec![address]),
        Dns::Fails | Dns::Hangs => Err(io::Error::other("no DNS server")),
    }
}

fn ask(node: &Node) -> Result<NodeId, LinkError> {
    let response = node.wait_on(0, |links| links.control_at(NAME.to_owned(), Bytes::new()));
    response.map(|(node, _)| node)
}

fn await_answer(node: &Node, from: u64) {
    wait_until(|| ask(node).ok() == Some(NodeId(from)), || format!("no answer from node {from}"));
}

#[test]
fn last_address_is_used_while_a_name_does_not_resolve() {
    for driver in drivers() {
        let mut dialer = NodeBuilder::new(driver, 1, 1);
        dialer.settings.resolver = resolve;
        let (a, b) = (dialer.start(), NodeBuilder::new(driver, 2, 1).start());
        let proxy = Proxy::new(b.address);
        set_dns(Dns::Answers(proxy.address));
        a.on(0, |links| links.set_peer(NodeId(2), Some(NAME.to_owned())));
        a.wait_for_up(2);
        for outage in [Dns::Fails, Dns::Hangs] {
            set_dns(outage);
            proxy.cut(usize::MAX);
            a.wait_for_peer(2, |state| state == PeerState::Down);
            a.wait_for_up(2);
            await_answer(&a, 2);
        }

        // An answer takes precedence, although the last address still works.
        let c = NodeBuilder::new(driver, 3, 1).start();
        set_dns(Dns::Answers(c.address));
        await_answer(&a, 3);

        // Another node that has taken over the last address is not mistaken for the named one.
        a.on(0, |links| links.set_peer(NodeId(2), None));
        let address = c.address;
        set_dns(Dns::Fails);
        drop(c);
        let _other = NodeBuilder::new(driver, 4, 1).start_at(address);
        let error = ask(&a).unwrap_err().to_string();
        assert!(error.contains("no DNS server"), "{error}");
    }
}
