#!/usr/bin/python3
"""Measures what a message costs on a node that has grown, in turns with a new node.

    bench/growth.py target/release/jindou channels messages large shards

channels: first messages until there are a million channels.
messages: person sends until 50 million are stored, which takes ten minutes and gigabytes of the disk.
large: the same with two million of 3 kB, each of which is a row of its own.
shards: two shards beside one, both new in each round; the second shares its CPU with the generator.
"""
import argparse
import pathlib
import re
import sys
from typing import Any, NamedTuple

import tables
import turns

SEND = "send -n 100 -k 10"
LARGE = f"{SEND} --size 3000"
FIRST = "requests first -n 64"
WARMUP_TIME = 1
# Long enough to hold flushes and compactions.
ROUND_TIME = 8
FILL_TIME = 20
# For `prepare`: one node with the usual settings.
PLAIN = turns.Load("", "")


class Growth(NamedTuple):
    # The load that makes the node grow, and how many of its operations.
    fill: str
    operation_count: int
    loads: tuple[str, ...]


GROWTHS = {
    "channels": Growth(FIRST, 1_000_000, (FIRST, SEND)),
    "messages": Growth(SEND, 50_000_000, (SEND,)),
    "large": Growth(LARGE, 2_000_000, (LARGE,)),
}


def run(program: str, start: turns.Start, pids: list[int], words: str, seconds: int) -> dict[str, Any]:
    figures = turns.put_on(program, start, pids, f"{words} --warmup {WARMUP_TIME}s --duration {seconds}s")
    if figures["failures"]:
        sys.exit(f"{words}: {figures['failures']}")
    return figures


def resident_mb(pid: int) -> int:
    found = re.search(r"VmRSS:\s*(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) * 1024 // 10**6 if found else 0


def run_new(program: str, words: str, cpus: str = "0") -> float:
    """What an operation costs on a new node, which has a shard for each CPU."""
    new = turns.prepare(turns.Server(["taskset", "-c", cpus, program], "im"), PLAIN)
    with turns.serving(new) as pids:
        return float(run(program, new, pids, words, ROUND_TIME)["server_us"])


def tell(what: str, pairs: list[tuple[float, float]]) -> None:
    """Each pair is a round: the µs of the node in question, and those of a new one with one shard."""
    owns, bases = (tables.spread(list(each)) for each in zip(*pairs, strict=True))
    ratios = tables.spread([own / base for own, base in pairs])
    print(f"{what}: {owns} µs beside {bases} µs, {ratios} ×", flush=True)


def measure_grown(program: str, name: str, round_count: int) -> None:
    growth = GROWTHS[name]
    grown = turns.prepare(turns.Server([program], "im"), PLAIN)
    with turns.serving(grown) as pids:
        count = 0
        while count < growth.operation_count:
            figures = run(program, grown, pids, growth.fill, FILL_TIME)
            count += round(figures["per_s"] * (WARMUP_TIME + FILL_TIME))
            print(f"{name}: about {count:,}, {figures['server_us']} µs", file=sys.stderr, flush=True)
        size_mb = resident_mb(pids[0])
        for words in growth.loads:
            pairs = [
                (run(program, grown, pids, words, ROUND_TIME)["server_us"], run_new(program, words))
                for _ in range(round_count)
            ]
            tell(f"{name} ({size_mb} MB), {words}", pairs)


def measure_shards(program: str, round_count: int) -> None:
    pairs = [(run_new(program, SEND, "0,1"), run_new(program, SEND)) for _ in range(round_count)]
    tell(f"shards, {SEND}", pairs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("growths", nargs="+", choices=[*GROWTHS, "shards"])
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    program = turns.found(options.program)
    for name in options.growths:
        if name == "shards":
            measure_shards(program, options.rounds)
        else:
            measure_grown(program, name, options.rounds)


if __name__ == "__main__":
    main()
