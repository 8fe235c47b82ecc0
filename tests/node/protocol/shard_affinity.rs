//! Shard affinity of client connections (decision 0005).

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use jindou_testkit::{
    client::{Login, Transport},
    node::Node,
};
use nix::sys::signal::Signal;

use crate::integrations::webhooks::metrics;

#[test]
fn plain_tcp_client_moves_to_home_shard() {
    let node = Node::start_with(&[("WK_SHARDS", "2")]);
    let uids = (0..).map(|number| format!("ann{number}"));
    let of_second = uids.filter(|uid| crc32fast::hash(uid.as_bytes()) % 2 == 1);
    let accepted = |shard: u16| {
        let (name, metrics) =
            (format!("jindou_accepted_total{{shard=\"{shard}\"}} "), metrics(&node));
        metrics.lines().find_map(|line| line.strip_prefix(&name)).unwrap().parse::<u64>().unwrap()
    };
    let greet = |uid: String| {
        let mut stream = TcpStream::connect(node.tcp()).unwrap();
        stream.write_all(&Login::new(&uid, Transport::Tcp).frame().0).unwrap();
        stream
    };
    // Stop the node so that every CONNECT arrives before its accept, even on a busy machine.
    node.signal(Signal::SIGSTOP);
    let mut streams: Vec<_> = of_second.take(20).map(greet).collect();
    node.signal(Signal::SIGCONT);
    for stream in &mut streams {
        stream.read_exact(&mut [0]).unwrap();
    }
    assert_eq!(accepted(1), 20, "{} on the first shard", accepted(0));
}
