#!/usr/bin/env python3
"""Imports a WuKongIM v2.2.5 between rounds of random operations, and compares what clients see on both sides."""

import argparse
import asyncio
import contextlib
import random
import shlex
import shutil
import sys
import tempfile
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path

import views
from compare import unexplained
from importer import Importer
from servers import Failure, Server, common_arguments, conformance
from workload import Workload

# v2.2.5 answers /message/send before it stores the message.
SETTLE_S = 2
SHOWN_PER_KIND = 4


class Check:
    def __init__(self, args: argparse.Namespace, directory: Path, workload: Workload, target: Server) -> None:
        self.args, self.directory, self.workload, self.source, self.target = args, directory, workload, workload.source, target
        self.tolerated: Counter[str] = Counter()
        self.failures = 0

    def importer(self, name: str, *flags: str) -> contextlib.AbstractContextManager[Importer]:
        return Importer(self.args.jindou, self.source, self.target, self.directory / f"{name}.log", *flags).running()

    async def compare(self, stage: str, observe: Callable[[Server, views.Tokens], Awaitable[views.View]]) -> None:
        source, target = await asyncio.gather(observe(self.source, self.workload.tokens), observe(self.target, self.workload.tokens))
        found: Counter[tuple[str, str]] = Counter()
        with (self.directory / "differences.log").open("a") as log:
            for difference in unexplained(source, target, self.workload, self.tolerated):
                print(f"{stage}: {difference}", file=log)
                kind = difference.key[0], difference.field
                found[kind] += 1
                if found[kind] <= SHOWN_PER_KIND:
                    print(f"  {difference}")
        print(f"{stage}: {found.total()} differences in {dict(Counter(key[0] for key in source))}", flush=True)
        self.failures += found.total()

    async def dry_run(self) -> None:
        before = await views.read(self.target, self.workload.tokens)
        with self.importer("dry-run", "--dry-run") as importer:
            await importer.succeed()
        if before != await views.read(self.target, self.workload.tokens):
            raise Failure("--dry-run changed the target")

    async def round(self, number: int, follower: Importer | None) -> None:
        print(f"# round {number}", file=self.workload.trace)
        await self.workload.round(self.args.operations)
        await asyncio.sleep(SETTLE_S)
        await self.workload.apply(self.workload.evict_caches())
        if not follower:
            if self.args.mode == "dry-run":
                await self.dry_run()
            with self.importer(f"import-{number}") as importer:
                await importer.succeed()
        elif number < self.args.rounds:
            # The pass in progress may have started before the last write.
            await follower.caught_up(2)
        else:
            await follower.cut_over()
        await self.compare(f"round {number}", views.read)

    async def run(self) -> None:
        await self.workload.apply(self.workload.setup())
        with self.importer("follow", "--follow") if self.args.mode == "follow" else contextlib.nullcontext() as follower:
            for number in range(1, self.args.rounds + 1):
                await self.round(number, follower)
        await self.compare("after the cut-over", views.probe)
        for reason, count in self.tolerated.items():
            print(f"tolerated {count} times: {reason}")
        if self.failures:
            raise Failure(f"{self.failures} differences")


async def run(args: argparse.Namespace, directory: Path) -> None:
    config = {"WK_WHITELISTOFFOFPERSON": "false" if args.person_allow_lists else "true"}
    # A flush between an import and its comparison would change the source, so it happens at once or never.
    flush = {"WK_CONVERSATION_SYNCINTERVAL": "24h" if args.unflushed else "200ms", "WK_CONVERSATION_SYNCONCE": "10000"}
    source = Server(args, True, directory, config | flush)
    async with source.running(), Server(args, False, directory, config).running() as target:
        with (directory / "operations.log").open("w") as trace:
            await Check(args, directory, Workload(args.seed, source, trace), target).run()


def main() -> None:
    parser = common_arguments(__doc__)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="selects the operations")
    parser.add_argument("--rounds", type=int, default=3, help="each ends with a comparison")
    parser.add_argument("--operations", type=int, default=200, help="per round")
    parser.add_argument("--mode", choices=("plain", "dry-run", "follow"), default="plain", help="how to import; see README.md")
    parser.add_argument("--unflushed", action="store_true", help="the source keeps new conversations in memory")
    parser.add_argument("--person-allow-lists", action="store_true", help="enforce users' allow lists")
    args = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="migration-"))
    try:
        asyncio.run(run(args, directory))
    except (Failure, conformance.Mismatch, SystemExit, OSError) as failure:
        replay = shlex.join([sys.executable, *sys.argv, "--seed", str(args.seed)])
        sys.exit(f"FAILED: {failure}\nlogs and data: {directory}\nreplay: {replay}")
    shutil.rmtree(directory)
    print(f"passed with seed {args.seed}")


if __name__ == "__main__":
    main()
