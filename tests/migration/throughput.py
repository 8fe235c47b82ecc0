#!/usr/bin/env python3
"""Measures the CPU time and memory that `jindou import --from-dir` and its target use."""

import argparse
import asyncio
import os
import sys
import tempfile
import time
from pathlib import Path

from cutover import fill
from importer import Importer, peak_rss_kib
from servers import GROUP, Failure, Server, common_arguments
from workload import address


def cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def measure(args: argparse.Namespace, target: Server) -> None:
    start = time.monotonic()
    with Importer(args.jindou, sorted(args.dir.glob("source/*/data")), target, args.dir / "import.log").running() as importer:
        await importer.succeed()
    wall_s, target_s = time.monotonic() - start, sum(map(cpu_s, target.pids))
    print(f"importer: {importer.cpu_s:.1f} CPU s, peak RSS {importer.peak_rss_kib / 1024:.0f} MiB")
    print(f"target: {target_s:.1f} CPU s, peak RSS {sum(map(peak_rss_kib, target.pids)) / 1024:.0f} MiB")
    channels, count = [address((f"group{group}", GROUP)) for group in range(args.channels)], 0
    for first in range(0, len(channels), 500):
        rows = await target.call("/migrate/channels/read", {"channels": channels[first : first + 500]})
        count += sum(row["last_message_seq"] for row in rows)
    print(f"{count:,} messages in {wall_s:.1f} s, {count / (importer.cpu_s + target_s):,.0f} per CPU second")
    if count < args.messages:
        raise Failure(f"expected {args.messages:,} messages")


async def run(args: argparse.Namespace) -> None:
    args.dir.mkdir(parents=True, exist_ok=True)
    if not (args.dir / "filled").exists():
        async with Server(args, True, args.dir, {}).running() as source:
            await fill(source, args.messages, args.channels)
        (args.dir / "filled").touch()
    with tempfile.TemporaryDirectory(dir=args.dir) as directory:
        async with Server(args, False, Path(directory), {}).running() as target:
            await measure(args, target)


def main() -> None:
    parser = common_arguments(__doc__)
    parser.add_argument("--dir", type=Path, required=True, help="keeps the source's data between runs, as in cutover.py")
    parser.add_argument("--messages", type=int, default=1_000_000, help="messages to fill the source with")
    parser.add_argument("--channels", type=int, default=10_000, help="groups, and also users")
    try:
        asyncio.run(run(parser.parse_args()))
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")


if __name__ == "__main__":
    main()
