//! A room with viewers on every node, across the loss of its leader (G9, G11, G13).

use std::ops::RangeInclusive;

use jindou_testkit::{
    api::Api,
    client::{Channel, Client, SUCCESS, Transport},
    cluster::TestCluster,
    room::{BARRED, CLOSED},
};
use serde_json::json;

/// Sends the messages with these seqs, and checks that each viewer receives them in order.
fn broadcast(api: &Api, room: &Channel, seqs: RangeInclusive<u32>, viewers: &mut [Client]) {
    for text in seqs.clone().map(|seq| seq.to_string()) {
        api.post_with_retries("/message/send", &Api::message("host", room, &text, text.as_bytes()));
    }
    for viewer in viewers {
        for seq in seqs.clone() {
            let message = viewer.receive();
            let expected = (seq, seq.to_string().into_bytes());
            assert_eq!((message.seq, message.payload), expected, "{}", viewer.uid());
        }
    }
}

#[test]
fn viewers_resume_after_leader_loss_without_rejoining() {
    let mut cluster = TestCluster::start(3, &[]);
    let room = cluster[0].api().room("show", json!({}));
    let mut viewers = Vec::new();
    for node in cluster.iter() {
        for transport in Transport::ALL {
            let mut viewer = Client::connect(node, &format!("viewer{}", viewers.len()), transport);
            assert_eq!(viewer.join(&room, &json!({})), SUCCESS);
            viewers.push(viewer);
        }
    }
    cluster.iter().for_each(|node| node.api().await_viewers(&room, viewers.len()));
    broadcast(&cluster[1].api(), &room, 1..=10, &mut viewers);

    let config = cluster[0].api().get("/cluster/channels/show/9/config");
    let leader = cluster.index_of(&config["learder_id"]);
    cluster[leader].kill();
    let per_node = Transport::ALL.len();
    viewers.drain(leader * per_node..(leader + 1) * per_node);
    let api = cluster[(leader + 1) % 3].api();
    api.await_viewers(&room, viewers.len());
    broadcast(&api, &room, 11..=20, &mut viewers);

    let mut kicked = viewers.pop().unwrap();
    api.kick(&room, kicked.uid());
    assert_eq!(kicked.removed_from(&room), BARRED);
    assert_eq!(kicked.join(&room, &json!({})), BARRED);
    api.await_viewers(&room, viewers.len());

    let (sender, others) = viewers.split_first_mut().unwrap();
    assert_eq!(sender.deliver(&room, "goodbye", b"goodbye").seq, 21);
    others.iter_mut().for_each(|viewer| assert_eq!(viewer.receive().payload, b"goodbye"));

    let channel = json!({"channel_id": room.id, "channel_type": room.kind});
    api.post_with_retries("/channel/delete", &channel);
    for viewer in &mut viewers {
        assert_eq!(viewer.removed_from(&room), CLOSED);
        assert_eq!(viewer.join(&room, &json!({})), CLOSED);
    }
    viewers.push(kicked);
    for viewer in &mut viewers {
        viewer.ping();
        assert_eq!(viewer.drain_events(), [], "{}", viewer.uid());
    }
}
