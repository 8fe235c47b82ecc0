#!/usr/bin/env python3
"""Measures how long writers must stop to move a busy WuKongIM v2.2.5 to Jindou."""

import argparse
import asyncio
import itertools
import json
import random
import sys
import tempfile
import time
import uuid
from pathlib import Path

from importer import Importer
from servers import GROUP, SUCCESS, Client, Failure, Server, common_arguments, for_each

MEMBERS = 5
BATCH = 100
WRITERS = [f"writer{i}" for i in range(16)]
TOKEN = "token"
PAYLOAD = json.dumps({"type": 1, "content": "x" * 100}).encode()


async def last_seq(server: Server, group: int) -> int:
    body = {"login_uid": WRITERS[0], "channel_id": f"group{group}", "channel_type": GROUP, "limit": 1}
    messages = (await server.call("/channel/messagesync", body))["messages"]
    return int(messages[-1]["message_seq"]) if messages else 0


async def append(client: Client, group: int, count: int) -> None:
    acks = await client.send(f"group{group}", GROUP, [uuid.uuid4().hex for _ in range(count)], PAYLOAD)
    if reasons := {ack["reason"] for ack in acks} - {SUCCESS}:
        raise Failure(f"the source rejected messages for group{group}: reasons {reasons}")


async def fill(source: Server, messages: int, channels: int) -> None:
    """Creates as many users as groups. Resumes an interrupted fill."""
    await source.call("/user/systemuids_add", {"uids": WRITERS})
    groups = iter(range(channels))

    async def work(uid: str) -> None:
        await source.call("/user/token", {"uid": uid, "token": TOKEN})
        client = await source.connect(uid, TOKEN)
        for group in groups:
            stored = await last_seq(source, group)
            if not stored:
                members = [f"user{(group + i) % channels}" for i in range(MEMBERS)]
                await source.call("/user/token", {"uid": members[0], "token": TOKEN})
                await source.call("/channel", {"channel_id": f"group{group}", "channel_type": GROUP, "subscribers": members})
            for missing in range(len(range(group, messages, channels)) - stored, 0, -BATCH):
                await append(client, group, min(missing, BATCH))
            if group % 500 == 0:
                print(f"filling channel {group} of {channels}", flush=True)
        await client.conn.close()

    await asyncio.gather(*map(work, WRITERS))


async def write(source: Server, uid: str, args: argparse.Namespace, stop: asyncio.Event) -> int:
    """Sends to random groups and marks every tenth as read. Returns the number of messages."""
    client, rng, start = await source.connect(uid, TOKEN), random.Random(uid), time.monotonic()
    for sent in itertools.count():
        await asyncio.sleep(start + sent * len(WRITERS) / args.rate - time.monotonic())
        if stop.is_set():
            break
        group = rng.randrange(args.channels)
        await append(client, group, 1)
        if sent % 10 == 0:
            await source.call("/conversations/clearUnread", {"uid": f"user{group}", "channel_id": f"group{group}", "channel_type": GROUP})
    await client.conn.close()
    return sent


async def measure(args: argparse.Namespace, source: Server, target: Server) -> None:
    stop, start = asyncio.Event(), time.monotonic()
    writers = asyncio.gather(*(write(source, uid, args, stop) for uid in WRITERS))
    with Importer(args.jindou, source, target, args.dir / "import.log", "--follow").running() as importer:
        await importer.caught_up(1)
        print(f"initial copy: {time.monotonic() - start:.1f} s", flush=True)
        await importer.caught_up(2)
        # Writers do not stop at the end of a pass in practice.
        await asyncio.sleep(args.delay)
        stopped = time.monotonic()
        stop.set()
        sent = sum(await writers)
        await importer.cut_over()
        print(f"write downtime: {time.monotonic() - stopped:.1f} s")
        print(f"importer peak RSS: {importer.peak_rss_kib / 1024:.0f} MiB")
        print(f"concurrent writes: {sent} messages, {sent / (stopped - start):.0f} per second", flush=True)
    seqs = []

    async def verify(group: int) -> None:
        expected, actual = await last_seq(source, group), await last_seq(target, group)
        if expected != actual:
            raise Failure(f"group{group} ends at seq {expected} on the source and at {actual} on the target")
        seqs.append(actual)

    await for_each(range(args.channels), verify)
    print(f"last seqs match: {sum(seqs)} messages in {len(seqs)} channels")


async def run(args: argparse.Namespace) -> None:
    args.dir.mkdir(parents=True, exist_ok=True)
    # v2.2.5 stores its nodes' addresses, so the ports are part of the data.
    options = f"--messages {args.messages} --channels {args.channels} --source-nodes {args.source_nodes} --port {args.port}"
    recorded, filled = args.dir / "options", args.dir / "filled"
    if recorded.exists() and recorded.read_text() != options:
        raise Failure(f"{args.dir} was created with {recorded.read_text()}")
    recorded.write_text(options)
    async with Server(args, True, args.dir, {}).running() as source:
        if not filled.exists():
            await fill(source, args.messages, args.channels)
            filled.touch()
        if not args.fill_only:
            with tempfile.TemporaryDirectory(dir=args.dir) as directory:
                async with Server(args, False, Path(directory), {}).running() as target:
                    await measure(args, source, target)


def main() -> None:
    parser = common_arguments(__doc__)
    parser.add_argument("--dir", type=Path, required=True, help="keeps the source's data between runs")
    parser.add_argument("--messages", type=int, default=1_000_000, help="messages to fill the source with")
    parser.add_argument("--channels", type=int, default=10_000, help="groups, and also users")
    parser.add_argument("--rate", type=float, default=100, help="messages per second during the import")
    parser.add_argument("--delay", type=float, default=10, help="seconds between the third pass and the cut-over")
    parser.add_argument("--fill-only", action="store_true", help="exit once the source is filled")
    try:
        asyncio.run(run(parser.parse_args()))
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")


if __name__ == "__main__":
    main()
