//! The API in front of a real shard, with a model of storage and a clock that tests advance.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::{cell::RefCell, rc::Rc};

use jindou_core::{model::id::ShardId, request::Request, settings::Settings};
use jindou_model::harness::world::World;
use serde_json::Value;

use crate::testing::{Fixture, succeed};

pub(crate) struct Node {
    pub(crate) world: Rc<RefCell<World>>,
    pub(crate) api: Fixture,
}

impl Node {
    pub(crate) fn new() -> Self {
        let (shard_count, raft_group_count, expire_on) = (1, 64, true);
        let settings = Settings { shard_count, raft_group_count, expire_on, ..Settings::default() };
        let world = Rc::new(RefCell::new(World::with(settings)));
        let shared = world.clone();
        let api = Fixture::configured(
            move |to, request| {
                // The model has no scans. Only the replacement of a list, which is empty, needs one.
                if matches!(request, Request::Scan(_)) {
                    return succeed(to, request);
                }
                let mut world = shared.borrow_mut();
                let token = world.request_at((0, ShardId(0)), to.clone(), request.clone());
                world.run();
                // A stream delta waits for a timer.
                let reply = (0..20).find_map(|_| {
                    world.take_reply(token).or_else(|| {
                        world.advance(50);
                        None
                    })
                });
                reply.unwrap_or_else(|| panic!("no reply to {request:?}"))
            },
            |node, _| (node.shards, node.scripts_audit_log) = (1, true),
        );
        Self { world, api }
    }

    /// Merges the objects into one body.
    pub(crate) fn post(&self, path: &str, parts: &[&Value]) -> Value {
        let fields = parts.iter().flat_map(|part| part.as_object().unwrap().clone());
        let (status, body) = self.api.post(path, &Value::Object(fields.collect()).to_string());
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str(&body).unwrap()
    }

    /// Advances only the wall clock.
    pub(crate) fn wait(&self, seconds: i64) {
        self.world.borrow_mut().now.unix_ms += 1_000 * seconds;
    }

    pub(crate) fn pass_housekeeping(&self) {
        self.world.borrow_mut().advance(1_000);
    }
}
