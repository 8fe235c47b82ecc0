"""What clients see of a server. Uses none of the importer's listing or verification routes."""

import asyncio
import itertools
from typing import Any
from urllib.parse import urlencode

from servers import PERSON, SUCCESS, Client, Server, for_each
from workload import CROWDED, GROUPS, LONG, NO_MEMBERS, SAMPLED, USERS, address

PAGE = 700
RECENTS = 200
QUIET_S = 2

# By the kind of row, followed by its identity.
View = dict[tuple[Any, ...], Any]
Tokens = dict[tuple[str, int], list[str]]


async def read(server: Server, tokens: Tokens) -> View:
    """Changes no stored data."""
    view: View = {("system accounts",): sorted(await server.call("/user/systemuids") or [])}

    async def login(uid: str, flag: int) -> None:
        for token in tokens[uid, flag][-2:]:
            client = await server.login(uid, token, flag, attempts=3)
            view["login", uid, flag, token] = client is not None
            if client:
                await client.conn.close()

    async def history(chat: tuple[str, tuple[str, int]]) -> None:
        uid, channel = chat
        # Jindou serves a former member nothing, so the backend reads.
        body = address(channel) | {"login_uid": uid if channel[1] == PERSON else "____system", "limit": PAGE, "pull_mode": 1, "event_summary_mode": "full"}
        # Pages overlap, because v2.2.5 zeroes the first header of each.
        for start in itertools.count(1, PAGE - 1):
            messages = (await server.call("/channel/messagesync", body | {"start_message_seq": start}))["messages"] or []
            for message in messages:
                # v2.2.5 lists substreams in no fixed order.
                message.get("event_meta", {}).get("events", []).sort(key=lambda event: event["event_key"])
                view.setdefault(("message", uid, channel, message["message_seq"]), message)
            if len(messages) < PAGE:
                break

    async def inbox(uid: str) -> None:
        for row in await server.call("/conversation/sync", {"uid": uid, "msg_count": RECENTS}):
            seqs = [message["message_seq"] for message in row["recents"]]
            view["conversation", uid, (row["channel_id"], row["channel_type"])] = row | {"recents": seqs}
        for row in await server.call("/conversation/channels", {"uid": uid}):
            view["listed channel", uid, (row["channel_id"], row["channel_type"])] = True
        # Different person channels can be reported under one channel ID, so the seq is not unique.
        for message in await server.call("/message/sync", {"uid": uid, "limit": 1000}):
            view["command", uid, (message["channel_id"], message["channel_type"]), message["client_msg_no"]] = message

    chats = [(USERS[0], group) for group in (*GROUPS, LONG, CROWDED, NO_MEMBERS)]
    chats += [(a, (b, PERSON)) for a, b in itertools.combinations(USERS, 2)]
    await asyncio.gather(for_each(chats, history), for_each(USERS + SAMPLED, inbox), *itertools.starmap(login, tokens))
    return view


async def probe(server: Server, tokens: Tokens) -> View:
    """Every user who can log in sends to every channel. Records the reason codes and the recipients."""
    clients: dict[str, Client] = {}
    view: View = {}

    async def login(uid: str) -> None:
        for (owner, flag), issued in tokens.items():
            if owner == uid and (client := await server.login(uid, issued[-1], flag, attempts=3)):
                clients[uid] = client
                return

    async def send(channel: tuple[str, int]) -> None:
        allowed = await server.call("/channel/whitelist?" + urlencode(address(channel)))
        view["allow list", channel] = sorted(member["uid"] for member in allowed or [])
        for uid in sorted(clients):
            if channel != (uid, PERSON):
                key = ("send", uid, channel)
                [ack] = await clients[uid].send(*channel, [repr(key)], b"probe")
                view[key] = {"reason": ack["reason"]}
                if ack["reason"] == SUCCESS and channel[1] != PERSON:
                    view.setdefault(("next seq", channel), ack["seq"])

    def deliveries() -> set[tuple[str, str]]:
        return {(frame["client_msg_no"], uid) for uid, client in clients.items() for frame in client.conn.inbox if frame["frame"] == "RECV"}

    await asyncio.gather(*map(login, USERS + SAMPLED))
    # One at a time, because a client's SENDACKs for different channels can overtake each other.
    for channel in [*GROUPS, LONG, CROWDED, *((uid, PERSON) for uid in USERS)]:
        await send(channel)
    # No event says that a message will not be delivered.
    received = None
    while received != deliveries():
        received = deliveries()
        await asyncio.sleep(QUIET_S)
    for key, row in view.items():
        if key[0] == "send":
            row["recipients"] = sorted(uid for number, uid in deliveries() if number == repr(key))
    await asyncio.gather(*(client.conn.close() for client in clients.values()))
    return view
