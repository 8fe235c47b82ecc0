#!/usr/bin/env python3
"""Measures how much a busy group delays strangers' `msg.offline` events when `webhook.unreadOn` is set.

    bench/badges.py target/release/jindou --shards 1,4 --transports tcp,wss

On three nodes, a group with 999 offline members gets 400 messages a second. Meanwhile the backend sends direct messages
to offline users in all Raft groups. The exit status is 1 if one of their events is over a second late or has no badge count.
"""
import argparse
import contextlib
import http.server
import itertools
import json
import queue
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from typing import NamedTuple

import launch
from slow_readers import post

GROUP_LOAD = "group --members 1000 --online 1 --rate 400 --before 0s --after 2s"
STRANGER_RATE = 40
DELAY_MAX = 1
TIMEOUT = 60
# The group's events are larger, and are not parsed.
DIRECT_SIZE_MAX = 2_000
STRANGER = "stranger"


class Push(NamedTuple):
    delay: float
    has_badge: bool


PUSHES: queue.Queue[Push] = queue.Queue()


class Receiver(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path.endswith("msg.offline") and len(body) < DIRECT_SIZE_MAX:
            event = json.loads(body)
            if event["from_uid"] == STRANGER:
                PUSHES.put(Push(time.monotonic() - float(event["client_msg_no"]), "unread" in event))
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 256


@contextlib.contextmanager
def receiving() -> Iterator[str]:
    with Server(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def measure(start: launch.Start, program: str, seconds: int) -> list[Push]:
    api = f"http://127.0.0.1:{start.nodes[0].port('http')}"
    command = [program, "bench", *GROUP_LOAD.split(), *start.words, "--http", api, "--duration", f"{seconds}s"]
    count = 0
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as load:
        while load.poll() is None:
            message = {"from_uid": STRANGER, "channel_id": f"phone-{count}", "channel_type": 1, "payload": "aGk="}
            post(start.nodes[0], "/message/send", message | {"client_msg_no": str(time.monotonic())})
            count += 1
            time.sleep(1 / STRANGER_RATE)
    if load.returncode:
        sys.exit("the group's load failed")
    return [PUSHES.get(timeout=TIMEOUT) for _ in range(count)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server")
    parser.add_argument("--shards", default="1", help="per node, separated by commas")
    parser.add_argument("--transports", default="tcp", help="tcp, wss or both, separated by a comma")
    parser.add_argument("--seconds", type=int, default=10, help="length of the group's load")
    options = parser.parse_args()
    runs = list(itertools.product(options.shards.split(","), options.transports.split(",")))
    passed_count = 0
    for shards, transport in runs:
        with receiving() as url:
            settings = {"WK_SHARDS": shards, "WK_PINNING": "never", "WK_WEBHOOK_HTTPADDR": url, "WK_WEBHOOK_UNREADON": "true"}
            start = launch.prepare(launch.Server([options.program]), 3, settings, transport)
            with launch.serving(start, launch.CPUS, settle=1):
                pushes = measure(start, options.program, options.seconds)
        delays, lacking = [push.delay for push in pushes], sum(not push.has_badge for push in pushes)
        has_passed = max(delays) <= DELAY_MAX and not lacking
        passed_count += has_passed
        print(f"{transport}, shards: {shards}: p50 {1e3 * statistics.median(delays):.0f} ms, longest {1e3 * max(delays):,.0f} ms, "
              f"{lacking} of {len(pushes)} without a badge{'' if has_passed else ', FAILED'}", flush=True)
    print(f"strangers' pushes were on time in {passed_count} of {len(runs)} runs")
    sys.exit(int(passed_count < len(runs)))


if __name__ == "__main__":
    main()
