//! A killed node restarts quickly with all its data.
//!
//! `JINDOU_MESSAGES` sets the number of stored messages (20,000 by default). Measure the target of
//! 3 s for 1,000,000 with `JINDOU_MESSAGES=1000000 cargo test --workspace --release --test node
//! durability::restart`.

use std::{thread, time::Instant};

use jindou_testkit::{
    api::Stored,
    client::{Channel, Client, SUCCESS, Transport},
    env_number,
    node::Node,
};

const WRITERS: u64 = 8;
const IN_FLIGHT: u64 = 250;

#[test]
fn killed_node_recovers_all_messages() {
    let each = env_number("JINDOU_MESSAGES").unwrap_or(20_000) / WRITERS;
    let mut node = Node::start();
    let start = Instant::now();
    let threads: Vec<_> = (0..WRITERS)
        .map(|n| {
            let mut client = Client::connect(&node, &format!("writer-{n}"), Transport::Tcp);
            thread::spawn(move || {
                let (to, mut sent) = (Channel::person("reader"), 0);
                while sent < each {
                    let count = IN_FLIGHT.min(each - sent);
                    let (seqs, frames): (Vec<_>, Vec<_>) = (sent..sent + count)
                        .map(|n| client.frame(&to, &format!("no-{n}"), &[b'x'; 128]))
                        .unzip();
                    client.write(&frames).unwrap();
                    for client_seq in seqs {
                        assert_eq!(client.ack(client_seq).reason, SUCCESS);
                    }
                    sent += count;
                }
            })
        })
        .collect();
    for thread in threads {
        thread.join().unwrap();
    }
    println!("{} messages stored in {:?}", each * WRITERS, start.elapsed());
    node.kill();
    let start = Instant::now();
    node.restart();
    println!("serving again after {:?}", start.elapsed());
    let mut writer = Client::connect(&node, "writer-0", Transport::Tcp);
    let ack = writer.deliver(&Channel::person("reader"), "after", b"after");
    println!("the first SENDACK after {:?}", start.elapsed());
    assert_eq!(u64::from(ack.seq), each + 1);
    for n in 0..WRITERS {
        let channel = Channel::person(&format!("writer-{n}"));
        let history = node.api().history("reader", &channel);
        let seq = |message: &Stored| u64::from(message.seq);
        let last = if n == 0 { each + 1 } else { each };
        assert!(history.iter().map(seq).eq(1..=last), "writer-{n}: {} of {last}", history.len());
    }
}

#[test]
fn foreign_data_directory_is_rejected_untouched() {
    let mut node = Node::prepare(&[]);
    let shard = node.data().join("data/db/wukongimdb/shard000");
    std::fs::create_dir_all(&shard).unwrap();
    std::fs::write(shard.join("CURRENT"), "MANIFEST-000001\n").unwrap();
    node.launch();
    let status = node.wait_exit();
    assert!(!status.success(), "{status}");
    let left: Vec<_> = std::fs::read_dir(node.data()).unwrap().collect();
    assert_eq!(left.len(), 1, "{left:?}");
    let data = node.data();
    assert!(node.log().contains(data.to_str().unwrap()), "no clear message:\n{}", node.log());
}
