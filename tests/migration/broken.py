#!/usr/bin/env python3
"""Imports the data directories of v2.2.5 clusters whose nodes were killed, emptied, rewound or damaged."""

import argparse
import asyncio
import json
import random
import re
import shlex
import shutil
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from compare import COMMAND_SUFFIX, differences
from damage import Disk, read_files
from importer import Importer
from oracle import Oracle, channel_of, replicas, slot_database, target_rows
from recorder import SLOTS, Reads, empty_target, read_all
from recordings import CLUSTERS, TRUNK, record
from servers import PERSON, TIMEOUT_S, Failure, Server, common_arguments

SHOWN = 5
# Each replica stamps a stream event with the time at which it applies it.
APPLY_SKEW_MS = 5000
# By digest.
TOKENS = {0: ""}


async def import_directories(args: argparse.Namespace, paths: list[Path], target: Server, log: Path) -> int:
    with Importer(args.jindou, paths, target, log, "--verbose").running() as importer:
        return await asyncio.wait_for(importer.wait(), TIMEOUT_S)


async def learn_tokens(args: argparse.Namespace) -> None:
    """A target reveals only digests, so this registers each recorded token and reads its digest."""
    rows = (row for directory in args.dir.glob("*/*-?") for replica in replicas(directory) for row in replica.values.items())
    async with empty_target(args) as target:
        for uid, token in {(key[1], token) for key, values in rows if key[0] == "device" for _, (token, _) in values if token}:
            await target.call("/user/token", {"uid": uid, "token": token})
            [device] = await target.call("/migrate/devices/read", {"uids": [uid]})
            TOKENS[device["token_digest"]] = token


def all_fields(reads: Reads) -> Iterator[tuple[tuple[str, ...], Any]]:
    for read in reads:
        for i, row in enumerate(read["response"] or []):
            if read["path"] != "/conversation/syncMessages":
                yield (read["path"], (read["body"] or {}).get("client_msg_no", ""), str(i)), row
                continue
            name, kind = channel_of(read["body"]["channels"][0])
            for message in row["messages"]:
                # The live import cannot always read this flag.
                if message["message_seq"] == 1 and kind == PERSON and name.endswith(COMMAND_SUFFIX):
                    message["header"].pop("red_dot")
                yield (name, str(kind), str(message["message_seq"])), message


async def compare_with_live(args: argparse.Namespace, name: str) -> list[str]:
    recording = args.dir / name
    async with empty_target(args) as target:
        status = await import_directories(args, sorted(recording.glob("healthy-?")), target, recording / "import.log")
        live, imported = json.loads((recording / "live.json").read_text()), await read_all(target)
    found = differences(dict(all_fields(live)), dict(all_fields(imported)))
    skew = APPLY_SKEW_MS if CLUSTERS[name][0] > 1 else 0
    return [f"exit {status}"] * bool(status) + [str(d) for d in found if d.field != "occurred_at" or abs(d.source - d.target) > skew]


class Scenario:
    def __init__(self, top: Path, seed: int, work: Path) -> None:
        self.disks: list[Disk] = []
        self.paths: list[Path] = []
        self.steps: list[str] = []
        # All directories of the newest stage among the disks.
        self.everything: list[Path] = []
        special = {3: self.lose_log, 6: self.omit_replica, 9: self.lose_removals}
        special.get(seed % 10, self.break_nodes)(top, random.Random(seed), work)

    def copy_nodes(self, recording: Path, stages: dict[int, str], work: Path) -> None:
        self.disks = [Disk(recording / f"{stage}-{node}", work / str(i)) for i, (node, stage) in enumerate(stages.items())]
        self.paths, self.steps = [disk.path for disk in self.disks], [recording.name, *(disk.original.name for disk in self.disks)]
        newest = max(stages.values(), key=[*TRUNK, *CLUSTERS[recording.name][1]].index)
        self.everything = sorted(recording.glob(f"{newest}-?"))

    def lose_log(self, top: Path, rng: random.Random, work: Path) -> None:
        """Damages all replicas of one slot's log, so that its rows come from tables of different ages."""
        name = rng.choice(("three", "three", "four", "levels"))
        count, branches, _ = CLUSTERS[name]
        stage, nodes = rng.choice(["healthy", *branches]), rng.sample(range(1, count + 1), rng.randint(2, count))
        self.copy_nodes(top / name, {node: rng.choice((stage, stage, *TRUNK[:2])) for node in nodes}, work)
        database = slot_database(rng.randrange(SLOTS))
        self.steps += [disk.damage(rng, database + rng.choice(("", "/*.log", "/*.sst"))) for disk in self.disks]

    def omit_replica(self, top: Path, rng: random.Random, work: Path) -> None:
        """Omits one of four nodes, so that a channel without messages has at most two replicas to show it."""
        stage = rng.choice(("healthy", "crashed"))
        self.copy_nodes(top / "four", {node: rng.choice((stage, stage, "older")) for node in rng.sample(range(1, 5), 3)}, work)
        self.steps += [disk.damage(rng, "db/wukongimdb/*/*.sst") for disk in self.disks if rng.random() < 0.2]

    def lose_removals(self, top: Path, rng: random.Random, work: Path) -> None:
        """Leaves removals in one node's tables only, where no new row reveals that the logs are outdated."""
        names = ["revoked-1", "healthy-2", "healthy-3"][: rng.randint(1, 3)]
        self.disks = [Disk(top / "removals" / name, work / name) for name in names]
        self.paths, self.everything = [disk.path for disk in self.disks], sorted(top.glob("removals/revoked-?"))
        pattern = slot_database(rng.randrange(SLOTS)) + rng.choice(("", "/*.log", "/*.log"))
        self.steps = ["removals", f"{names[0]}, {self.disks[0].damage(rng, pattern)}", *names[1:]]

    def break_nodes(self, top: Path, rng: random.Random, work: Path) -> None:
        [name] = rng.choices(("one", "three", "four", "levels"), (2, 4, 2, 2))
        count, branches, _ = CLUSTERS[name]
        stage, survivor = rng.choice(["healthy", "healthy", *branches]), rng.randint(1, count)
        self.steps.append(f"{name} {stage}")
        for node in rng.sample(range(1, count + 1), count):
            weights = (9, 3, 0, 0) if node == survivor else (8, 4, 2, 1)
            [action] = rng.choices(("kept", "rewound", "omitted", "empty"), weights)
            path = work / str(node)
            if action in ("kept", "rewound"):
                self.disks.append(Disk(top / name / f"{stage if action == 'kept' else rng.choice(TRUNK[:2])}-{node}", path))
                damages = [self.disks[-1].damage(rng) for _ in range(rng.choice((0, 0, 1, 1, 2) if count > 1 else (0, 1, 1, 1, 1, 2)))]
                action = ", ".join([self.disks[-1].original.name, *damages])
            elif action == "empty":
                path.mkdir()
            if action != "omitted":
                self.paths.append(path)
            self.steps.append(f"node {node}: {action}")
        newest = max((disk.original.name.rpartition("-")[0] for disk in self.disks), key=[*TRUNK, *branches].index)
        self.everything = sorted((top / name).glob(f"{newest}-?"))


async def run_seed(args: argparse.Namespace, seed: int, totals: Counter[str]) -> list[str]:
    work = args.dir / f"seed-{seed}"
    shutil.rmtree(work, ignore_errors=True)
    (work / "nodes").mkdir(parents=True)
    scenario, log = Scenario(args.dir, seed, work / "nodes"), work / "import.log"
    oracle, before = Oracle(scenario.disks), read_files(work / "nodes")
    # Only rewound directories remain, if there are any.
    given = [disk.path for disk in scenario.disks if args.withhold and disk.original not in scenario.everything] or scenario.paths
    async with empty_target(args) as target:
        status = await import_directories(args, given, target, log)
        rows = target_rows(await read_all(target), TOKENS)
    output, is_complete = log.read_text(errors="replace"), oracle.is_complete(scenario.everything)
    is_minority = "the newest changes, such as removals, may be only on" in output
    # Each of these channels may be named as unknown, and nothing else.
    undecided = oracle.undecided_channels(len(scenario.everything))
    losses = "".join(re.findall(r"^missing from the source.*:\n((?:- .*\n)+)", output, re.MULTILINE)).splitlines()
    is_undecided = 0 < len(losses) <= len(undecided) and all("it may have messages" in line for line in losses)
    checks = {
        "the importer crashed": status not in (0, 1) or "panicked" in output,
        "the source's files changed": before != read_files(work / "nodes"),
        "exit 1 despite an undamaged copy of everything": status and is_complete and not (is_minority or is_undecided),
        "the exit status contradicts the report": rows and bool(status) != bool(losses),
    }
    problems = [problem for problem, is_found in checks.items() if is_found] + list(oracle.violations(rows, status))
    totals[f"exit {status} from {'complete' if is_complete else 'other'} sources"] += 1
    print(f"seed {seed}: exit {status}, {len(rows)} rows;", "; ".join(scenario.steps), flush=True)
    if problems:
        (work / "problems.log").write_text("\n".join([*scenario.steps, *problems, ""]))
    else:
        shutil.rmtree(work)
    return problems


async def run(args: argparse.Namespace) -> None:
    totals: Counter[str] = Counter()

    def report(problems: list[str], kept: str, *flags: str) -> None:
        if problems:
            totals["failed"] += 1
            lines = [f"FAILED with {len(problems)} problems in {args.dir / kept}", *(problem[:300] for problem in problems[:SHOWN])]
            print(*lines, "replay: " + shlex.join([sys.executable, *sys.argv, *flags]), sep="\n  ", flush=True)

    for name in CLUSTERS:
        if not (args.dir / name / "live.json").exists():
            shutil.rmtree(args.dir / name, ignore_errors=True)
            await record(args, name, args.dir / name)
    for name in CLUSTERS if args.seed is None else []:
        print(f"{name}: comparing the live import (source) with the directory import (target)", flush=True)
        report(await compare_with_live(args, name), name, "--seeds", "0")
    await learn_tokens(args)
    for seed in args.seed or range(1, args.seeds + 1):
        try:
            problems = await run_seed(args, seed, totals)
        except (Failure, TimeoutError) as failure:
            problems = [repr(failure)]
        report(problems, f"seed-{seed}", "--seed", str(seed))
    print(", ".join(f"{name}: {count}" for name, count in sorted(totals.items())))
    if totals["failed"]:
        raise Failure(f"{totals['failed']} scenarios")


def main() -> None:
    parser = common_arguments(__doc__, source_nodes=False)
    parser.add_argument("--dir", type=Path, required=True, help="keeps the recorded clusters, and the directories of failed seeds")
    parser.add_argument("--seeds", type=int, default=200, help="run seeds 1 to this")
    parser.add_argument("--seed", type=int, nargs="+", help="run only these seeds")
    parser.add_argument("--withhold", action="store_true", help="test the oracle: hide the newest directories from the importer")
    try:
        asyncio.run(run(parser.parse_args()))
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")


if __name__ == "__main__":
    main()
