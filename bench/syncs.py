#!/usr/bin/env python3
"""Measures whether the cost of a sync of one chat grows with data that it does not return.

    bench/syncs.py target/release/jindou --nodes 3

chats: a user with 5,000 chats syncs one that is unchanged, beside a user with 100.
reactions: 2,000 members sync after one reaction to a message that has 2,000, beside a message that has one.

The cases alternate in each round. A failed request ends the run.
"""
import argparse
import json
import sys
from typing import Any

import display
import launch
from changes import Cost, Request, measure, payload, replay, request

MEMBERS = [f"member-{number}" for number in range(2_000)]
EMOJIS = ["👍", "❤️", "😂", "🎉", "🙏", "👀"]
CONNECTIONS = 16
Json = dict[str, Any]


def sync(uid: str, chat: Json) -> Request:
    return request("/sync", uid=uid, named_only=True, chats=[chat])


def with_cursors(running: launch.Running, uids: list[str], chat: Json) -> list[Request]:
    """Syncs the chat for each user, and returns their next requests."""
    responses = replay(running, [sync(uid, chat) for uid in uids], CONNECTIONS)["responses"]
    cursors = [json.loads(response)["chats"][0]["cursor"] for response in responses]
    return [sync(uid, chat | {"cursor": cursor}) for uid, cursor in zip(uids, cursors, strict=True)]


def send(sender: str, chat: Json) -> Request:
    return request("/message/send", from_uid=sender, payload=payload(64), **chat)


def measure_chats(running: launch.Running, round_count: int) -> dict[str, list[Cost]]:
    cases = {}
    for count in 100, 5_000:
        uid = f"user-{count}"
        replay(running, (send(f"peer-{number}", {"channel_id": uid, "channel_type": 1}) for number in range(count)), CONNECTIONS)
        cases[f"{count:,} chats"] = uid
    costs: dict[str, list[Cost]] = {name: [] for name in cases}
    for _ in range(round_count):
        for name, uid in cases.items():
            requests = with_cursors(running, [uid], {"channel_id": "peer-0", "channel_type": 1})
            costs[name].append(measure(running, requests * len(MEMBERS), CONNECTIONS)[0])
    return costs


def measure_reactions(running: launch.Running, round_count: int) -> dict[str, list[Cost]]:
    def react(uid: str, message: Json, number: int) -> Request:
        return request("/reactions", login_uid=uid, emoji=EMOJIS[number % len(EMOJIS)], **message)

    cases = {}
    for name, count in ("1 reaction", 1), (f"{len(MEMBERS):,} reactions", len(MEMBERS)):
        chat = {"channel_id": f"group-{count}", "channel_type": 2}
        replay(running, [request("/channel/subscriber_add", subscribers=MEMBERS, **chat)])
        (response,) = replay(running, [send(MEMBERS[0], chat)])["responses"]
        message = chat | {"message_id": json.loads(response)["data"]["message_id"]}
        replay(running, (react(uid, message, number) for number, uid in enumerate(MEMBERS[:count])), CONNECTIONS)
        cases[name] = chat, message, count
    costs: dict[str, list[Cost]] = {name: [] for name in cases}
    for number in range(1, round_count + 1):
        for name, (chat, message, count) in cases.items():
            requests = with_cursors(running, MEMBERS, chat)
            replay(running, [react(MEMBERS[0], message, number)])
            cost, responses = measure(running, requests, CONNECTIONS)
            for response in responses:
                reactions = json.loads(response)["chats"][0]["messages"][0]["reactions"]
                if sum(reaction["count"] for reaction in reactions) != count:
                    sys.exit(f"wrong counts: {response}")
            costs[name].append(cost)
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--shards", default="1", help="per node")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    start = launch.prepare(launch.Server([options.program]), options.nodes, {"WK_SHARDS": options.shards, "WK_PINNING": "never"})
    print(*display.head(["Case", "CPU ÷ small case", "CPU, µs", "p50, ms", "p99, ms"]), sep="\n")
    with launch.serving(start, launch.CPUS, settle=1) as running:
        for workload in measure_chats, measure_reactions:
            costs = workload(running, options.rounds)
            small = next(iter(costs.values()))
            for name, own in costs.items():
                ratios = [cost.cpu_us / base.cpu_us for cost, base in zip(own, small, strict=True)]
                columns = ratios, [cost.cpu_us for cost in own], [cost.p50_ms for cost in own], [cost.p99_ms for cost in own]
                print(display.row([name, *map(display.spread, columns)]), flush=True)


if __name__ == "__main__":
    main()
