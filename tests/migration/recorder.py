"""Starts, stops and copies individual v2.2.5 nodes, and reads everything that an import stored."""

import argparse
import asyncio
import contextlib
import io
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import zlib
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

from importer import Importer
from servers import GROUP, TIMEOUT_S, Failure, Server, launch
from workload import Call, Workload, address

SLOTS = 6
# Lets v2.2.5 store and replicate what it has accepted.
SETTLE_S = 2
STREAM_SETTING = 2
HISTORY_MAX = 10_000
# Succeeds even without a leader.
LISTENING = "/migrate/result"
# One group and one user in each slot, outside the random operations.
PROBES = sorted({zlib.crc32(b"probe%d" % i) % SLOTS: f"probe{i}" for i in reversed(range(100))}.values())

# Each has a path, a body and a response.
Reads = list[dict[str, Any]]


def history_request(channel: tuple[str, int], first: int = 1, count: int = HISTORY_MAX) -> Call:
    """Takes a stored channel ID. v2.2.5 answers from the node's own replica."""
    return "/conversation/syncMessages", {"uid": "____system", "msg_count": count, "channels": [address(channel) | {"last_msg_seq": first}]}


async def read_all(target: Server, sampled: tuple[str, int] | None = None) -> Reads:
    """Of the sampled channel, reads only every hundredth message."""
    reads: Reads = []

    async def read(path: str, body: dict[str, Any] | None) -> Any:
        reads.append({"path": path, "body": body, "response": await target.call(path, body)})
        return reads[-1]["response"]

    parts = [await target.call("/migrate/keys/read", {"part": 0})]
    parts += [await target.call("/migrate/keys/read", {"part": part}) for part in range(1, parts[0]["part_count"])]
    uids = sorted({uid for part in parts for uid in part["uids"]})
    channels = sorted({(row["channel_id"], row["channel_type"]) for part in parts for row in part["channels"]})
    await read("/user/systemuids", None)
    await read("/migrate/devices/read", {"uids": uids})
    await read("/migrate/conversations/read", {"uids": uids})
    for channel, row in zip(channels, await read("/migrate/channels/read", {"channels": list(map(address, channels))}), strict=True):
        for first in range(row.get("changes", {}).get("floor", 0) + 1, row["last_message_seq"] + 1, 100):
            [page] = await read(*history_request(channel, first, 1 if channel == sampled else 100))
            for message in page["messages"]:
                if message["setting"] & STREAM_SETTING:
                    await read("/migrate/stream/read", address(channel) | {"client_msg_no": message["client_msg_no"]})
    return reads


@contextlib.asynccontextmanager
async def empty_target(args: argparse.Namespace) -> AsyncIterator[Server]:
    with tempfile.TemporaryDirectory() as directory:
        async with Server(args, False, Path(directory), {}).running() as target:
            # A new node cannot list its keys until it has stored its cluster ID.
            for _ in range(TIMEOUT_S * 20):
                with contextlib.suppress(Failure):
                    await target.call("/migrate/keys/read", {"part": 0})
                    break
                await asyncio.sleep(0.05)
            yield target


class Recorder(contextlib.ExitStack):
    """A source in a temporary directory. Nodes are numbered from 1, and killed on exit."""

    def __init__(self, args: argparse.Namespace, count: int, **config: str) -> None:
        super().__init__()
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
        defaults = {"WK_CLUSTER_SLOTCOUNT": str(SLOTS), "WK_DB_SHARDNUM": "2"}
        defaults |= {"WK_CONVERSATION_SYNCINTERVAL": "200ms", "WK_CONVERSATION_SYNCONCE": "10000", "WK_WHITELISTOFFOFPERSON": "true"}
        self.args, self.numbers = args, range(1, count + 1)
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.source = Server(args, True, self.directory, defaults | config, count)
        self.workload = Workload(1, self.source, io.StringIO(), small=True)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def data(self, number: int) -> Path:
        return self.source.directory / str(number) / "data"

    def start(self, probe: str = "/health", **config: str) -> None:
        """Starts the nodes that are not running."""
        self.spawn([number for number in self.numbers if number not in self.processes], probe, config)
        time.sleep(launch.SETTLE_TIME + len(self.numbers))

    def start_alone(self, number: int) -> None:
        self.spawn([number], LISTENING, {"WK_CONVERSATION_SYNCINTERVAL": "24h"})

    def spawn(self, numbers: list[int], probe: str, config: dict[str, str]) -> None:
        probed = []
        for number in numbers:
            node, log = self.source.nodes[number - 1], self.directory / f"{number}.log"
            process = launch.process(self.source.start.command, log, self.directory, node.settings | config | {"GOMAXPROCS": "1"})
            self.processes[number] = self.enter_context(process)
            probed.append(node._replace(probe=node.probe.replace("/readyz", probe)))
        if not launch.wait_ready(probed, list(self.processes.values()), 0):
            tails = "\n".join((self.directory / f"{number}.log").read_text(errors="replace")[-400:] for number in numbers)
            raise Failure(f"source: not ready:\n{tails}")

    def stop(self, *numbers: int, kill: bool = False) -> None:
        """By default stops all nodes."""
        processes = [self.processes.pop(number) for number in numbers or list(self.processes)]
        for process in processes:
            process.send_signal(signal.SIGKILL if kill else signal.SIGTERM)
        for process in processes:
            process.wait(TIMEOUT_S)

    def copy(self, number: int, to: Path) -> None:
        shutil.copytree(self.data(number), to)

    def probe(self, name: str, token: str, messages: int) -> Iterator[Call]:
        yield "/user/token", {"uid": name, "token": token}
        yield "/channel/subscriber_add", address((name, GROUP)) | {"subscribers": [name]}
        for i in range(messages):
            message = {"from_uid": name, "client_msg_no": f"{token}-{i}", "payload": self.workload.payload()}
            yield "/message/send", address((name, GROUP)) | message

    async def round(self, token: str, operations: int) -> None:
        """Gives each probe this token and three messages, and applies random operations. Leaves no stream open."""
        if not self.workload.tokens:
            await self.workload.apply(self.workload.setup())
        for name in PROBES:
            await self.workload.apply(self.probe(name, token, 3))
        await self.workload.round(operations)
        await self.workload.apply(self.workload.finish_streams())
        await asyncio.sleep(SETTLE_S)

    def lose(self, number: int, path: str = "") -> None:
        """Restarts a node without this part of its data directory, before the others elect new leaders."""
        self.stop(number, kill=True)
        shutil.rmtree(self.data(number) / path)
        self.start(LISTENING)

    async def write_conflicts(self, number: int) -> list[str]:
        """Writes to the probes whose slots this node leads, and returns them."""

        async def write(name: str) -> None:
            with contextlib.suppress(Failure, OSError):
                for path, body in self.probe(name, "conflict", 2):
                    await self.source.call(path, body, number - 1)

        names = [name for name in PROBES if await self.workload.slot_leader(address((name, GROUP))) == number - 1]
        # A leader without a log stores writes, but commits none until its followers restart and truncate theirs.
        stalled = asyncio.gather(*map(write, names))
        await asyncio.sleep(SETTLE_S)
        self.stop(kill=True)
        await stalled
        self.start(LISTENING)
        await asyncio.gather(*map(write, names))
        await asyncio.sleep(SETTLE_S)
        return names

    async def import_live(self, sampled: tuple[str, int] | None = None) -> Reads:
        async with empty_target(self.args) as target:
            with Importer(self.args.jindou, self.source, target, self.directory / "import.txt").running() as importer:
                await importer.succeed()
            return await read_all(target, sampled)
