#!/usr/bin/env python3
"""Measures command syncs as apps make them: each user fetches 50 new commands once, and acknowledges them.

    bench/commands.py Jindou=target/release/jindou "v2.2.5=wukongim --config=none.yaml --ignoreMissingConfig=true"

`jindou bench requests commands` repeats one sync instead, and never acknowledges it. Each run has a fresh server, and the servers are
interleaved. The first must be Jindou, which also sends the requests. Figures are per user, and include 0.3 s of idle CPU time per run.
"""
import argparse
import json
import re
import shlex
import sys
import time

import display
import launch
import turns
from changes import PAGE, Cost, measure, payload, replay, request

CONNECTIONS = 32
# Seconds. v2.2.5 stores a message after its response.
STORE_TIME = 3
# v2.2.5 sends large responses in chunks, which `replay` returns as they are.
CHUNK_HEAD = re.compile(r"(?:^|\r\n)[0-9a-f]+\r\n")


def run(server: launch.Server, bench: str, options: argparse.Namespace) -> tuple[Cost, Cost]:
    """The costs of a sync and of its acknowledgement."""
    uids = [f"user-{number}" for number in range(options.users)]
    start = launch.prepare(server, options.nodes, {"WK_SHARDS": "1", "WK_PINNING": "never"})
    with launch.serving(start) as served:
        running = served._replace(start=start._replace(command=[bench]))
        command = {"header": {"sync_once": 1}, "from_uid": "sender", "channel_type": 1}
        sends = (request("/message/send", channel_id=uid, payload=payload(options.size), **command) for _ in range(PAGE) for uid in uids)
        replay(running, sends, CONNECTIONS)
        time.sleep(STORE_TIME)
        sync, responses = measure(running, [request("/message/sync", uid=uid, limit=PAGE) for uid in uids], CONNECTIONS)
        if short := sum(len(json.loads(CHUNK_HEAD.sub("", response))) != PAGE for response in responses):
            sys.exit(f"{server.command[0]} returned fewer than {PAGE} commands to {short} users")
        ack, _ = measure(running, [request("/message/syncack", uid=uid, last_message_seq=PAGE) for uid in uids], CONNECTIONS)
        return sync, ack


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("servers", nargs="+", metavar="NAME=COMMAND")
    parser.add_argument("--users", type=int, default=500)
    parser.add_argument("--size", type=int, default=128, help="payload bytes")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    named = (server.split("=", 1) for server in options.servers)
    servers = {name: turns.read_server(shlex.split(words)) for name, words in named}
    bench = next(iter(servers.values())).command[0]
    costs: dict[str, list[tuple[Cost, Cost]]] = {name: [] for name in servers}
    for _ in range(options.rounds):
        for name, server in servers.items():
            costs[name].append(run(server, bench, options))
    print(*display.head(["Server", "Sync: CPU, µs", "Sync: p50, ms", "Acknowledgement: CPU, µs", "Acknowledgement: p50, ms"]), sep="\n")
    for name, rounds in costs.items():
        figures = [(sync.cpu_us, sync.p50_ms, ack.cpu_us, ack.p50_ms) for sync, ack in rounds]
        print(display.row([name, *(display.spread(list(column)) for column in zip(*figures, strict=True))]))


if __name__ == "__main__":
    main()
