#!/usr/bin/env python3
"""Measures how much slow and frozen readers delay healthy ones (G18), on a fresh three-node cluster per row.

    bench/slow_readers.py target/release/jindou all --shards 1,4 --transports tcp,wss

A group of 200 gets 100 messages a second, first without the slow readers and then with them. The exit status is 1 if a
send is rejected, if a healthy member misses a message, or if the longest delay grows by more than 200 ms.
"""
import argparse
import base64
import contextlib
import itertools
import json
import re
import resource
import socket
import ssl
import statistics
import struct
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import launch

RATE = 100
MEMBER_COUNT = 200
ADDED_DELAY_MAX = 0.2
TIMEOUT = 30
TOKEN = "bench"
SLOW_RECEIVE_BUFFER = 4_096
SLOW_READ_INTERVAL = 0.25
DIRECT_INTERVAL = 5
REASON = re.compile(rb'"reasonCode":(\d+)[,}]')
# The number of a measured message is the time at which it was due, in microseconds.
DUE = re.compile(rb'"clientMsgNo":"(\d+)"')


class Row(NamedTuple):
    healthy: int
    payload_size: int
    slow_users: int
    devices: int
    # Bytes per second and device.
    read_rate: int = 0
    # If set, the slow users are not in the group, and get direct messages of this size.
    direct_size: int = 0


ROWS = {
    "slow-devices": Row(healthy=42, payload_size=200, slow_users=1, devices=8, read_rate=2_000),
    "frozen": Row(healthy=4, payload_size=1_500, slow_users=40, devices=1),
    "stalled-accounts": Row(healthy=42, payload_size=200, slow_users=3, devices=1_000, direct_size=45_000),
}


class Outcome(NamedTuple):
    rejected: int
    missing: int
    # Seconds from when a message was due to each of its deliveries.
    delays: list[float]

    def __str__(self) -> str:
        median, longest = (1e3 * figure(self.delays) for figure in (statistics.median, max))
        return f"p50 {median:.0f} ms, longest {longest:.0f} ms, rejected {self.rejected}, missing {self.missing}"


class Connection:
    """A JSON-RPC client, over WebSocket if the node has a TLS listener. It searches its input instead of decoding it."""

    def __init__(self, node: launch.Node, uid: str, device: int = 0, is_slow: bool = False) -> None:
        secure_address = node.settings.get("WK_WSSADDR")
        self.is_websocket = secure_address is not None
        self.socket = socket.socket()
        self.socket.settimeout(TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if is_slow:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SLOW_RECEIVE_BUFFER)
        self.socket.connect(("127.0.0.1", int(secure_address.rpartition(":")[2]) if secure_address else node.port("tcp")))
        if self.is_websocket:
            self.upgrade()
        self.request("connect", {"uid": uid, "token": TOKEN, "deviceId": str(device), "deviceFlag": 1})
        if next(self.numbers(REASON), None) != 1:
            raise RuntimeError(f"{uid} could not log in")

    def upgrade(self) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(launch.tls_files()[0])
        self.socket = context.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.socket.sendall(
            b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
            b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: " + base64.b64encode(bytes(16)) + b"\r\n\r\n"
        )
        self.socket.recv(4_096)

    def request(self, method: str, params: dict[str, object]) -> None:
        text = json.dumps({"method": method, "id": "1", "params": params}).encode()
        if self.is_websocket:
            length = struct.pack(">B", 0x80 | len(text)) if len(text) < 126 else struct.pack(">BH", 0x80 | 126, len(text))
            # A mask of zeros leaves the text unchanged.
            text = b"\x81" + length + bytes(4) + text
        self.socket.sendall(text)

    def send(self, channel: str, channel_type: int, size: int, due: float) -> None:
        payload = base64.b64encode(bytes(size)).decode()
        self.request("send", {"channelId": channel, "channelType": channel_type, "payload": payload, "clientMsgNo": str(int(due * 1e6))})

    def numbers(self, pattern: re.Pattern[bytes]) -> Iterator[int]:
        """Each match in the input, until the connection ends or times out."""
        rest = b""
        with contextlib.suppress(OSError):
            while received := self.socket.recv(1 << 16):
                rest, end = rest + received, 0
                for match in pattern.finditer(rest):
                    end = match.end()
                    yield int(match[1])
                rest = rest[end:]


def post(node: launch.Node, path: str, body: object) -> None:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    direct.open(f"http://127.0.0.1:{node.port('http')}{path}", json.dumps(body).encode(), TIMEOUT).close()


def read_slowly(connections: list[Connection], rate: int, stop: threading.Event) -> None:
    while rate and not stop.wait(SLOW_READ_INTERVAL):
        for connection in connections:
            with contextlib.suppress(OSError):
                connection.socket.recv(int(rate * SLOW_READ_INTERVAL))


def send_directly(sender: Connection, uids: list[str], size: int, stop: threading.Event) -> None:
    while size and not stop.wait(DIRECT_INTERVAL):
        for uid in uids:
            sender.send(uid, 1, size, time.monotonic())


def receive(connection: Connection, count: int) -> list[float]:
    return [time.monotonic() - due / 1e6 for due in itertools.islice(connection.numbers(DUE), count)]


def write(sender: Connection, group: str, size: int, count: int) -> int:
    """Sends on schedule, and returns how many sends were accepted. The socket holds their responses meanwhile."""
    start = time.monotonic()
    for number in range(count):
        due = start + number / RATE
        time.sleep(max(0, due - time.monotonic()))
        sender.send(group, 2, size, due)
    return list(itertools.islice(sender.numbers(REASON), count)).count(1)


def measure(nodes: list[launch.Node], group: str, row: Row, seconds: int) -> Outcome:
    members = [f"{group}-{number}" for number in range(MEMBER_COUNT)]
    healthy_uids, (writer, stranger) = members[: row.healthy], members[-2:]
    slow_uids = [f"{group}-slow-{number}" for number in range(row.slow_users)]
    for uid in (*healthy_uids, *slow_uids, writer, stranger):
        post(nodes[0], "/user/token", {"uid": uid, "token": TOKEN, "device_flag": 1, "device_level": 0})
    post(nodes[0], "/channel", {"channel_id": group, "channel_type": 2, "subscribers": members + ([] if row.direct_size else slow_uids)})
    slow = [Connection(nodes[0], uid, device, is_slow=True) for uid in slow_uids for device in range(row.devices)]
    healthy = [Connection(node, uid) for node, uid in zip(itertools.cycle(nodes), healthy_uids, strict=False)]
    senders = [Connection(nodes[1], uid) for uid in (writer, stranger)]
    count, stop = RATE * seconds, threading.Event()
    with ThreadPoolExecutor(len(healthy) + 2) as pool:
        helpers = [
            pool.submit(read_slowly, slow, row.read_rate, stop),
            pool.submit(send_directly, senders[1], slow_uids, row.direct_size, stop),
        ]
        readers = [pool.submit(receive, connection, count) for connection in healthy]
        try:
            accepted = write(senders[0], group, row.payload_size, count)
            delays = [delay for reader in readers for delay in reader.result()]
        finally:
            stop.set()
    for helper in helpers:
        helper.result()
    for connection in slow + healthy + senders:
        connection.socket.close()
    return Outcome(count - accepted, accepted * len(healthy) - len(delays), delays)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server")
    parser.add_argument("rows", nargs="+", choices=[*ROWS, "all"])
    parser.add_argument("--shards", default="1", help="per node, separated by commas")
    parser.add_argument("--transports", default="tcp", help="tcp, wss or both, separated by a comma")
    parser.add_argument("--seconds", type=int, default=15, help="length of each load")
    options = parser.parse_args()
    _, file_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (file_limit, file_limit))
    names = list(ROWS) if "all" in options.rows else options.rows
    failed_count = 0
    runs = list(itertools.product(names, options.shards.split(","), options.transports.split(",")))
    for name, shards, transport in runs:
        start = launch.prepare(launch.Server([options.program]), 3, {"WK_SHARDS": shards, "WK_PINNING": "never"}, transport)
        with launch.serving(start, launch.CPUS, settle=1):
            control = measure(start.nodes, "control", ROWS[name]._replace(slow_users=0), options.seconds)
            outcome = measure(start.nodes, "loaded", ROWS[name], options.seconds)
        has_failed = bool(outcome.rejected or outcome.missing) or max(outcome.delays) > max(control.delays) + ADDED_DELAY_MAX
        failed_count += has_failed
        heading = f"{name}, {transport}, shards: {shards}{', FAILED' if has_failed else ''}"
        print(heading, f"without  {control}", f"with     {outcome}", sep="\n  ", flush=True)
    print(f"slow readers delayed nobody in {len(runs) - failed_count} of {len(runs)} runs")
    sys.exit(int(failed_count > 0))


if __name__ == "__main__":
    main()
