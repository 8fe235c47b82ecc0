"""Loaded by Schemathesis. Puts existing channels and messages into generated bodies, which would otherwise nearly all be rejected."""

import os
import random
from typing import Any

import schemathesis
from chats import PAYLOAD, request, send

API = os.environ["BACKEND_API"]
# The channel as u1 names it, its type, and a user who can read it.
CHANNELS = [("g1", 2, "u1")] * 3 + [("u2", 1, "u1"), ("private", 2, "u2")]
# The chance that a field keeps its generated value.
KEEP_CHANCE = 0.1


def recent_ids(rng: random.Random, channel: dict[str, object], reader: str) -> list[str]:
    """The fuzzer removes and hides messages, so its channels keep getting new ones."""
    if reader == "u1":
        send(API, channel, rng.choice(["u1", "u1", "u2"]) if channel["channel_type"] == 2 else "u1")
    page = request(f"{API}/channel/messagesync", channel | {"login_uid": reader, "limit": 3})
    return [message["message_idstr"] for message in page["messages"]]


def before_call(context: object, case: Any, kwargs: object) -> None:
    body = case.body
    if not isinstance(body, dict):
        return
    rng = random.Random(repr(body))
    channel_id, channel_type, reader = rng.choice(CHANNELS)
    channel: dict[str, object] = {"channel_id": channel_id, "channel_type": channel_type}
    known = channel | {"expected_version": rng.choice("001"), "expected_content_epoch": "0", "update_cursor": "", "cursor": ""}
    known |= {"request_id": str(rng.randrange(9)), "emoji": rng.choice("+👍"), "for_all": rng.randrange(2), "limit": rng.randrange(9)}
    if isinstance(body.get("payload"), str):
        known["payload"] = PAYLOAD
    if body.keys() & {"message_id", "message_ids"}:
        ids = recent_ids(rng, channel, reader)
        known |= {"message_id": rng.choice(ids), "message_ids": rng.sample(ids, rng.randint(1, len(ids)))}
    case.body = {name: known[name] if name in known and rng.random() >= KEEP_CHANCE else value for name, value in body.items()}


schemathesis.hook(before_call)
