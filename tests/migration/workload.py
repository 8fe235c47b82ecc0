"""Seeded random writes to the source."""

import base64
import itertools
import json
import random
import zlib
from collections.abc import Iterator
from typing import Any, TextIO

from servers import GROUP, PERSON, Failure, Server

REPLICAS = 3
USERS = ["ann", "bob", "cy", "dee", "u/1", "u%2F1", "u?a=1", "u 1", "用户🙂", 'u"\\<']
GROUPS = [(name, GROUP) for name in ("team", "ann", "g/1", "g%2F1", "g?a=1", "g 1", "群🙂", "..")]
# Customer service, community and info channels. The visitor is not in USERS, because
# member changes can drop a visitor from v2.2.5's recipient cache.
DESK = ("member0|desk", 3)
GROUPS += [DESK, ("team", 4), ("news", 6)]
FLAGS = ("ban", "disband", "send_ban", "allow_stranger", "large")
# Exceeds the importer's pages of 1,000 rows.
MANY = 1100
CROWD = [f"member{i}" for i in range(MANY)]
LONG, CROWDED, NO_MEMBERS = ("long", GROUP), ("crowded", GROUP), ("no members", GROUP)
NO_MESSAGES = ("no messages", GROUP)
# Users outside the random operations, whose views are compared too.
SAMPLED = [CROWD[0], CROWD[999], CROWD[-1]]

Call = tuple[str, dict[str, Any]]


def address(channel: tuple[str, int]) -> dict[str, Any]:
    return {"channel_id": channel[0], "channel_type": channel[1]}


class Workload:
    def __init__(self, seed: int, source: Server, trace: TextIO, small: bool = False) -> None:
        self.crowd, self.batch = (SAMPLED, 2) if small else (CROWD, 100)
        self.rng, self.source, self.trace = random.Random(seed), source, trace
        self.ids = (f"n{i}" for i in itertools.count())
        # By uid and device flag, oldest first. Revoked tokens stay listed.
        self.tokens: dict[tuple[str, int], list[str]] = {}
        self.open_streams: list[dict[str, Any]] = []
        # v2.2.5 sends these groups' command messages to stale recipients, so they get no more.
        self.reset_groups: set[tuple[str, int]] = set()
        self.chats = [(USERS[0], (USERS[1], PERSON))]
        self.member_sets: dict[tuple[str, int], set[str]] = {}

    async def apply(self, calls: Iterator[Call]) -> None:
        for path, body in calls:
            print(path, json.dumps(body, ensure_ascii=False), file=self.trace, flush=True)
            try:
                await self.source.call(path, body, await self.slot_leader(body) if body.get("is_stream") else 0)
            except Failure as failure:
                # With more nodes than replicas, v2.2.5 fails halfway through some requests that span slots.
                if len(self.source.nodes) <= REPLICAS or " 400 " not in str(failure) or "deadline" in str(failure):
                    raise

    async def slot_leader(self, message: dict[str, Any]) -> int:
        """The node to send a stream message to. v2.2.5 crashes if another node forwards one."""
        names = [message["channel_id"], *([message["from_uid"]] if message["channel_type"] == PERSON else [])]
        stored_id = b"@".join(sorted((name.encode() for name in names), key=zlib.crc32, reverse=True))
        leaders = {slot.get("id", 0): slot["leader"] for slot in (await self.source.call("/cluster/info"))["slots"]}
        ids = [int(node.settings["WK_CLUSTER_NODEID"]) for node in self.source.nodes]
        return ids.index(leaders[zlib.crc32(stored_id) % len(leaders)])

    async def round(self, operations: int) -> None:
        """Extends the long history through a client, then applies random operations."""
        client = await self.source.connect(CROWD[0], self.tokens[CROWD[0], 0][-1])
        for _ in range(MANY // 100):
            setting = self.rng.choice((0, 0x08, 0x80, 0xA8))
            await client.send(*LONG, list(itertools.islice(self.ids, self.batch)), self.rng.randbytes(8), setting)
        await client.conn.close()
        weights = {
            self.message: 30, self.conversation: 16, self.members: 12, self.access_list: 10, self.event: 10, self.flags: 6,
            self.device: 5, self.stream: 4, self.acknowledge: 3, self.system_account: 2, self.direct_command: 2, self.delete_channel: 1,
        }  # fmt: skip
        for operation in self.rng.choices(list(weights), list(weights.values()), k=operations):
            await self.apply(operation())

    def setup(self) -> Iterator[Call]:
        # Precedes the members, who would keep its unflushed conversation in v2.2.5 even after their removal.
        yield "/message/send", address(DESK) | {"from_uid": USERS[0], "payload": self.payload()}
        for uid in USERS + SAMPLED:
            yield self.token(uid, 0)
        for group in GROUPS:
            uids = self.rng.sample(USERS, 5)
            self.member_sets[group] = set(uids)
            yield "/channel", address(group) | {"subscribers": uids}
        yield "/channel", address(NO_MESSAGES) | {"subscribers": USERS}
        yield "/channel", address(LONG) | {"subscribers": SAMPLED[:2]}
        yield "/channel", address(CROWDED) | {"subscribers": self.crowd}
        yield "/channel/blacklist_add", address(CROWDED) | {"uids": CROWD[990:1010]}
        yield "/message/send", address(CROWDED) | {"from_uid": CROWD[0], "payload": self.payload()}

    def evict_caches(self) -> Iterator[Call]:
        """v2.2.5's conversation cache loses deletions and read positions that it has stored. Any deletion evicts the user."""
        for uid in USERS:
            yield "/conversations/delete", address(NO_MESSAGES) | {"uid": uid}

    def token(self, uid: str, flag: int) -> Call:
        token = next(self.ids) + self.rng.choice(("", " /+=", "令牌"))
        self.tokens.setdefault((uid, flag), []).append(token)
        return "/user/token", {"uid": uid, "token": token, "device_flag": flag, "device_level": self.rng.randrange(2)}

    def payload(self) -> str:
        return base64.b64encode(self.rng.randbytes(self.rng.randint(1, 24))).decode()

    def chance(self, probability: float) -> int:
        return int(self.rng.random() < probability)

    def is_outsider(self, uid: str, channel: tuple[str, int]) -> bool:
        return channel in self.member_sets and channel[1] not in (3, 6) and uid not in self.member_sets[channel]

    def some_users(self) -> list[str]:
        return self.rng.sample(USERS, self.rng.randint(1, 3))

    def group_or_user(self) -> dict[str, Any]:
        return address((self.rng.choice(USERS), PERSON) if self.chance(0.4) else self.rng.choice(GROUPS))

    def envelope(self) -> dict[str, Any]:
        sender, peer = self.rng.sample(USERS, 2)
        channel = (peer, PERSON) if self.chance(0.5) else self.rng.choice(GROUPS)
        self.chats += [(sender, channel), (peer, (sender, PERSON) if channel[1] == PERSON else channel)]
        return address(channel) | {"from_uid": sender, "client_msg_no": next(self.ids)}

    def message(self) -> Iterator[Call]:
        header = {"red_dot": self.chance(0.6), "sync_once": self.chance(0.2), "no_persist": self.chance(0.05)}
        envelope = self.envelope()
        if (envelope["channel_id"], envelope["channel_type"]) in self.reset_groups:
            header["sync_once"] = 0
        yield "/message/send", envelope | {"header": header, "expire": self.rng.choice((0, 86400)), "payload": self.payload()}

    def direct_command(self) -> Iterator[Call]:
        yield "/message/send", {"subscribers": self.some_users(), "header": {"sync_once": 1}, "payload": self.payload()}

    def stream(self) -> Iterator[Call]:
        # v2.2.5 crashes if a stream message has a recipient on another node.
        envelope = self.envelope() | (address(NO_MEMBERS) if len(self.source.nodes) > 1 else {})
        yield "/message/send", envelope | {"is_stream": 1, "header": {"red_dot": 1}, "payload": self.payload()}
        self.open_streams += [envelope | {"event_key": key} for key in ("main", "tool")[: self.rng.randint(1, 2)]]

    def event(self) -> Iterator[Call]:
        """Appends to a substream, which may stay open across imports."""
        if not self.open_streams:
            return
        stream = self.rng.choice(self.open_streams)
        events: list[Call] = [("delta", {"kind": "text", "delta": f"字<{next(self.ids)} "})]
        if self.chance(0.2):
            events.append(("snapshot", {"kind": "text", "text": next(self.ids)}))
        if self.chance(0.5):
            ends: list[Call] = [("close", {}), ("close", {"end_reason": 2}), ("error", {"error": "failed"}), ("cancel", {})]
            events.append(self.rng.choice(ends))
            self.open_streams.remove(stream)
            if all(other["client_msg_no"] != stream["client_msg_no"] for other in self.open_streams):
                events.append(("finish", {}))
        for kind, payload in events:
            yield "/message/event", stream | {"event_id": next(self.ids), "event_type": f"stream.{kind}", "payload": payload}

    def finish_streams(self) -> Iterator[Call]:
        while self.open_streams:
            yield from self.event()

    def conversation(self) -> Iterator[Call]:
        uid, channel = self.rng.choice(self.chats)
        action = self.rng.choice(("clearUnread", "setUnread", "delete"))
        yield f"/conversations/{action}", address(channel) | {"uid": uid, "unread": self.rng.randrange(3)}

    def acknowledge(self) -> Iterator[Call]:
        uid = self.rng.choice(USERS)
        yield "/message/sync", {"uid": uid}
        yield "/message/syncack", {"uid": uid, "last_message_seq": 1}

    def members(self) -> Iterator[Call]:
        [action] = self.rng.choices(("add", "remove", "remove_all"), (12, 7, 1))
        group, uids, reset = self.rng.choice(GROUPS), self.some_users(), self.chance(0.1)
        if action == "add" and reset:
            self.reset_groups.add(group)
        kept = set() if action == "remove_all" or (action == "add" and reset) else self.member_sets[group]
        self.member_sets[group] = kept | set(uids) if action == "add" else kept - set(uids)
        yield f"/channel/subscriber_{action}", address(group) | {"subscribers": uids, "reset": reset}

    def access_list(self) -> Iterator[Call]:
        name, action = self.rng.choice(("blacklist", "whitelist")), self.rng.choice(("add", "set", "remove", "remove_all"))
        yield f"/channel/{name}_{action}", self.group_or_user() | {"uids": self.some_users()}

    def flags(self) -> Iterator[Call]:
        yield "/channel/info", self.group_or_user() | {flag: self.chance(0.1 if flag in ("ban", "disband") else 0.3) for flag in FLAGS}

    def delete_channel(self) -> Iterator[Call]:
        yield "/channel/delete", address(self.rng.choice(GROUPS))

    def device(self) -> Iterator[Call]:
        uid, flag = self.rng.choice(USERS), self.rng.randrange(3)
        if (uid, flag) in self.tokens and self.chance(0.4):
            yield "/user/device_quit", {"uid": uid, "device_flag": flag}
        else:
            yield self.token(uid, flag)

    def system_account(self) -> Iterator[Call]:
        yield f"/user/systemuids_{self.rng.choice(('add', 'remove'))}", {"uids": [self.rng.choice(USERS[3:6])]}
