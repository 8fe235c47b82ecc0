"""Starts either server on loopback ports, and calls it as a backend or a client."""

import argparse
import asyncio
import contextlib
import importlib
import itertools
import json
import struct
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "conformance"))
sys.path.append(str(Path(__file__).resolve().parents[2] / "bench"))
import launch as launch  # noqa: PLC0414 (re-exported)

conformance = importlib.import_module("run")

PERSON, GROUP = 1, 2
SUCCESS = 1
TIMEOUT_S = 120
MANAGER_TOKEN = "migration-test"


class Failure(Exception):
    """The run cannot continue."""


def common_arguments(description: str | None, source_nodes: bool = True) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--wukongim", required=True, help="WuKongIM v2.2.5 binary")
    parser.add_argument("--jindou", required=True, help="jindou binary")
    parser.add_argument("--target-jindou", help="another jindou binary for the target")
    if source_nodes:
        parser.add_argument("--source-nodes", type=int, choices=(1, 3), default=1, help="WuKongIM nodes")
    parser.add_argument("--target-nodes", type=int, choices=(1, 3), default=1, help="Jindou nodes")
    parser.add_argument("--port", type=int, default=11500, help="first of the source's loopback ports, 7 per node")
    return parser


async def for_each[T](items: Iterable[T], action: Callable[[T], Awaitable[object]], concurrency: int = 6) -> None:
    remaining = iter(items)

    async def work() -> None:
        for item in remaining:
            await action(item)

    await asyncio.gather(*(work() for _ in range(concurrency)))


class Client:
    """A connection that speaks the binary protocol without encryption."""

    def __init__(self, uid: str) -> None:
        self.conn = conformance.Conn(uid, "tcp")

    async def take(self, kind: str, seconds: float = TIMEOUT_S) -> Any:
        return await self.conn.take(lambda frame: frame["frame"] == kind, seconds * 1000, kind, lambda _: True)

    async def send(self, channel: str, kind: int, numbers: list[str], payload: bytes, setting: int = 0) -> list[Any]:
        """Pipelines one message for each client_msg_no, and returns the SENDACKs."""
        text, frames = conformance.pstr, []
        topic = text("topic") if setting & conformance.RPC_SETTING["topic"] else b""
        for number in numbers:
            head = struct.pack(">BI", setting, next(self.conn.ids)) + text(number) + text(channel) + struct.pack(">BI", kind, 0)
            frames.append(conformance.frame(3, conformance.FLAGS["red_dot"], head + text("") + topic + payload))
        await self.conn.write(b"".join(frames))
        return [await self.take("SENDACK") for _ in numbers]


class Server:
    """All nodes of the source or the target."""

    def __init__(self, args: argparse.Namespace, is_source: bool, directory: Path, config: dict[str, str], count: int = 0) -> None:
        self.name = "source" if is_source else "target"
        self.is_source, self.directory = is_source, directory.resolve() / self.name
        binary = args.wukongim if is_source else args.target_jindou or args.jindou
        count, port = (count or args.source_nodes, args.port) if is_source else (args.target_nodes, 0)
        config = {"WK_TOKENAUTHON": "true", "WK_DISABLEENCRYPTION": "true"} | config
        if is_source:
            config |= {"GOMAXPROCS": str(len(launch.CPUS)), "WK_LOGGER_LEVEL": "3"}
        else:
            config["WK_MANAGERTOKEN"] = MANAGER_TOKEN
        self.start = launch.prepare(launch.Server([launch.found(binary)]), count, config, first_port=port)
        self.nodes = self.start.nodes
        for number, (node, shards) in enumerate(zip(self.nodes, itertools.cycle("231"), strict=False), 1):
            node.settings.update(WK_ROOTDIR=f"{self.directory}/{number}", WK_CLUSTER_NODEID=str(number), WK_SHARDS=shards)
            node.settings["WK_PLUGIN_SOCKETPATH"] = f"{self.directory}/{number}.sock"
        # The importer uses the last node, and clients the first.
        self.url = f"http://127.0.0.1:{self.nodes[-1].port('http')}"

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[Server]:
        self.directory.mkdir(exist_ok=True)
        settle = launch.SETTLE_TIME if self.is_source else 0
        with launch.serving(self.start, launch.CPUS, settle, self.directory, graceful=True, timeout=TIMEOUT_S) as running:
            self.pids = running.pids
            yield self

    async def call(self, path: str, body: dict[str, Any] | None = None, node: int = 0) -> Any:
        """POSTs the body, or GETs without one. Any status but 200 is a failure."""
        method, data = ("GET", None) if body is None else ("POST", json.dumps(body).encode())
        request = (self.nodes[node].port("http"), method, path, data, {"Content-Type": "application/json", "token": MANAGER_TOKEN})
        # v2.2.5 occasionally times out waiting for its own Raft log.
        for _ in range(3 if self.is_source else 1):
            status, _, raw = await asyncio.to_thread(conformance.http_request, *request)
            if status == 200:
                break
        if status != 200:
            raise Failure(f"{self.name}: {path} {conformance.short(body)}: {status} {raw.decode(errors='replace')}")
        return json.loads(raw or "null")

    async def login(self, uid: str, token: str, device_flag: int = 0, attempts: int = 5) -> Client | None:
        """None if rejected. v2.2.5 answers no rejected CONNECT, and occasionally drops a valid one."""
        for _ in range(attempts):
            client = Client(uid)
            await client.conn.open("127.0.0.1", self.nodes[0].port("tcp"))
            connect = conformance.connect_frame(client.conn, {"uid": uid, "token": token, "device_flag": device_flag})
            client.conn.private = None
            await client.conn.write(connect)
            with contextlib.suppress(conformance.Mismatch):
                if (await client.take("CONNACK", 2))["reason"] == SUCCESS:
                    return client
            await client.conn.close()
        return None

    async def connect(self, uid: str, token: str) -> Client:
        client = await self.login(uid, token)
        if not client:
            raise Failure(f"{self.name}: {uid!r} cannot log in")
        return client
