//! More comes in one turn than the write-ahead log takes at once.

use nix::sys::signal::Signal;

use crate::support::client::{Channel, Client, SUCCESS, Transport};
use crate::support::node::Node;

#[test]
fn megabytes_that_come_at_once_are_acknowledged_and_so_is_what_follows() {
    let node = Node::start_with(&[("WK_SHARDS", "1")]);
    let connect = |number| Client::connect(&node, &format!("ann{number}"), Transport::Tcp);
    let mut clients: Vec<_> = (0..200).map(connect).collect();
    let to = Channel::person("bob");
    for (number, size) in [("loads", 30), ("burst", 20_000), ("follows", 30)] {
        // What is written meanwhile is read together.
        node.signal(Signal::SIGSTOP);
        let send = |client: &Client| client.send(&to, number, &vec![b'x'; size]).unwrap();
        let sent: Vec<_> = clients.iter().map(send).collect();
        node.signal(Signal::SIGCONT);
        for (client, client_seq) in clients.iter_mut().zip(sent) {
            assert_eq!(client.ack(client_seq).reason, SUCCESS, "{number} of {}", client.uid());
        }
    }
}
