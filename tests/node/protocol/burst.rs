//! Bursts within one turn that exceed a single write-ahead log write.

use jindou_testkit::{
    client::{Channel, Client, SUCCESS, Transport},
    node::Node,
};
use nix::sys::signal::Signal;

#[test]
fn large_burst_and_later_sends_are_acked() {
    let node = Node::start_with(&[("WK_SHARDS", "1")]);
    let connect = |number| Client::connect(&node, &format!("ann{number}"), Transport::Tcp);
    let mut clients: Vec<_> = (0..200).map(connect).collect();
    let to = Channel::person("bob");
    for (number, size) in [("loads", 30), ("burst", 20_000), ("follows", 30)] {
        // Everything sent while the node is stopped is read in one turn.
        node.signal(Signal::SIGSTOP);
        let send = |client: &Client| client.send(&to, number, &vec![b'x'; size]).unwrap();
        let sent: Vec<_> = clients.iter().map(send).collect();
        node.signal(Signal::SIGCONT);
        for (client, client_seq) in clients.iter_mut().zip(sent) {
            assert_eq!(client.ack(client_seq).reason, SUCCESS, "{number} of {}", client.uid());
        }
    }
}

#[test]
fn pipelined_sends_reach_their_own_channels() {
    let node = Node::start();
    let group = node.api().group("bob", &["ann"]);
    let (bob, kim) = (Channel::person("bob"), Channel::person("kim"));
    let mut ann = Client::connect(&node, "ann", Transport::Tcp);
    let channels = [&bob, &bob, &kim, &bob, &group, &bob].into_iter().enumerate();
    let frame = |(number, to): (usize, _)| ann.frame(to, &number.to_string(), b"hi");
    let (client_seqs, frames): (Vec<_>, Vec<_>) = channels.map(frame).unzip();
    ann.write(&frames).unwrap();
    let seqs: Vec<_> = client_seqs.into_iter().map(|client_seq| ann.ack(client_seq).seq).collect();
    assert_eq!(seqs, [1, 2, 1, 3, 1, 4]);
}
