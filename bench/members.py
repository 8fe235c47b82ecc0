#!/usr/bin/env python3
"""Measures what messages, changes and receipts cost in a group whose members all run the sync client.

    bench/members.py target/release/jindou --members 50,200,1000

Figures are per member and operation: the nodes' CPU time without their idle use, and the members' HTTP requests. The delay
lasts until every member shows the result, or for receipts the author. In `read`, all members send a receipt and clear their
unread count within three seconds. The members run in Node.js, on the last CPU, and connect over TLS.
"""
import argparse
import json
import os
import pathlib
import resource
import subprocess

import display
import launch
from changes import payload, replay, request

DRIVER = pathlib.Path(__file__).with_suffix(".mjs")
GROUP = {"channel_id": "members", "channel_type": 2}
TOKEN = "bench"


def measure(program: str, member_count: int, node_count: int, shards: int, round_count: int) -> dict[str, list[dict[str, float]]]:
    """Each operation's figures by round."""
    settings = {"WK_SHARDS": str(shards), "WK_PINNING": "never"}
    start = launch.prepare(launch.Server([program]), node_count, settings, "wss", has_client_api=True)
    endpoints = [{"api": node.settings["WK_CLIENTAPI_ADDR"], "ws": node.settings["WK_WSSADDR"]} for node in start.nodes]
    uids = [f"member-{number}" for number in range(member_count)]
    _, file_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (file_limit, file_limit))
    with launch.serving(start, launch.CPUS[:-1], settle=1) as running:
        replay(running, (request("/user/token", uid=uid, token=TOKEN, device_flag=launch.DEVICE_FLAG) for uid in uids), 16)
        first = request("/message/send", from_uid=uids[0], payload=payload(64), **GROUP)
        replay(running, [request("/channel", subscribers=uids, **GROUP), first])
        task = {
            "endpoints": endpoints, "backend": f"http://{start.nodes[0].settings['WK_HTTPADDR']}", "pids": running.pids,
            "uids": uids, "token": TOKEN, "deviceFlag": launch.DEVICE_FLAG, "group": GROUP, "rounds": round_count,
        }
        command = launch.pinned(launch.CPUS[-1:], [launch.found("node"), str(DRIVER)])
        environment = os.environ | {"NODE_EXTRA_CA_CERTS": launch.tls_files()[0]}
        return dict(json.loads(subprocess.check_output(command, input=json.dumps(task).encode(), env=environment)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server")
    parser.add_argument("--members", default="200", help="group sizes, separated by commas")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--shards", type=int, default=1, help="per node")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    print(*display.head(["Members", "Operation", "CPU ÷ message", "CPU, µs", "Requests", "Delay, ms"]), sep="\n")
    for member_count in map(int, options.members.split(",")):
        results = measure(options.program, member_count, options.nodes, options.shards, options.rounds)
        for name, rounds in results.items():
            ratios = [own["cpu_us"] / base["cpu_us"] for own, base in zip(rounds, results["message"], strict=True)]
            columns = [ratios, *([result[field] for result in rounds] for field in ("cpu_us", "requests", "delay_ms"))]
            print(display.row([f"{member_count:,}", name, *map(display.spread, columns)]), flush=True)


if __name__ == "__main__":
    main()
