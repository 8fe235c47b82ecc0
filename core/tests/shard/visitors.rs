//! What enabled visitors may do. `rooms` tests their joins.

use jindou_core::{
    model::channel_info::kind,
    request::Request,
    settings::{Settings, VISITOR_SUFFIX},
};
use serde_json::json;

use crate::world::World;

const EVE: &str = "eve___vstr";

fn world() -> World {
    let visitor_suffix = VISITOR_SUFFIX.into();
    World::with(Settings { visitor_suffix, raft_group_count: 8, ..Settings::default() })
}

fn connects(world: &mut World, uid: &str, device_flag: u8, token: &str) -> bool {
    world.try_connect(uid, "d", device_flag, token).1["result"]["reasonCode"] == 1
}

#[test]
fn visitor_needs_a_token_once_one_is_registered() {
    let world = &mut world();
    assert!(connects(world, EVE, 0, "") && connects(world, EVE, 1, "anything"));
    assert!(!connects(world, "eve", 0, ""));
    let (uid, token) = (EVE.into(), "secret".into());
    world.request_wait(EVE, Request::SetToken { uid, device_flag: 0, device_level: 0, token });
    assert!(connects(world, EVE, 0, "secret"));
    for (device_flag, token) in [(0, ""), (0, "guess"), (1, ""), (1, "secret")] {
        assert!(!connects(world, EVE, device_flag, token), "{device_flag} {token:?}");
    }
    world.request_wait(EVE, Request::QuitDevices { uid: EVE.into(), device_flags: vec![0] });
    assert!(!connects(world, EVE, 0, "secret") && !connects(world, EVE, 0, ""));
}

#[test]
fn visitor_sends_only_to_its_own_channels() {
    let world = &mut world();
    world.create_group("g", &[EVE]);
    let eve = world.connect(EVE);
    for (channel, kind, expected) in [
        (EVE, kind::VISITORS, 1),
        ("eve___vstr|shop", kind::CUSTOMER_SERVICE, 1),
        ("kim___vstr", kind::VISITORS, 11),
        ("kim___vstr|eve___vstr", kind::CUSTOMER_SERVICE, 11),
        ("kim___vstr|shop____cmd", kind::CUSTOMER_SERVICE, 11),
        ("bob", kind::PERSON, 11),
        ("bob____cmd", kind::PERSON, 11),
        ("bob", kind::AGENT, 11),
        ("g", kind::GROUP, 11),
        (EVE, kind::INFO, 11),
        (EVE, kind::LIVE, 11),
    ] {
        for header in [json!({}), json!({"syncOnce": true}), json!({"noPersist": true})] {
            let params = json!({"channelId": channel, "channelType": kind, "header": header,
                                "payload": {"type": 1}});
            world.write(eve, &json!({"method": "send", "id": "s", "params": params}));
            world.run();
            let output = world.take_output(eve);
            let ack = output.iter().find(|object| object["id"] == "s").unwrap();
            assert_eq!(ack["result"]["reasonCode"], expected, "{params}: {ack}");
        }
    }
    assert_eq!(world.warnings.len(), 1, "{:?}", world.warnings);
    assert!(world.warnings[0].contains("use a uid without customerService.visitorsSuffix"));
}
