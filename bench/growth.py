#!/usr/bin/python3
"""Measures what a message costs on a node that has grown, in turns with a new node.

    bench/growth.py target/release/jindou channels messages large shards

channels: first messages until there are a million channels.
messages: person sends until 50 million are stored, which takes ten minutes and gigabytes of the disk.
large: the same with two million of 3 kB, each of which is a row of its own.
shards: two shards beside one, both new in each round; the second shares its CPU with the generator.

Below each result stands where the time goes, by threads. "rest" is mostly flushes and compaction.
"""
import argparse
import sys
from typing import Any, NamedTuple

import launch
import tables
import threads
import turns

SEND = "send -n 100 -k 10"
LARGE = f"{SEND} --size 3000"
FIRST = "requests first -n 64"
WARMUP_TIME = 1
# Long enough to hold flushes and compactions.
ROUND_TIME = 8
FILL_TIME = 20
# How the names of threads begin.
THREADS = ("shard", "state-lane", "state-reader")

# µs of CPU for an operation: under "all", "rest" and each of THREADS.
Cost = dict[str, float]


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


def run(program: str, node: launch.Running, words: str, seconds: int) -> dict[str, Any]:
    figures = turns.put_on(program, node, f"{words} --warmup {WARMUP_TIME}s --duration {seconds}s")
    if figures["failures"]:
        sys.exit(f"{words}: {figures['failures']}")
    return figures


def thread_seconds(pid: int) -> dict[str, float]:
    live = threads.read(pid).values()
    named = {kind: sum(thread.cpu for thread in live if thread.name.startswith(kind)) for kind in THREADS}
    whole = threads.cpu_seconds(pid)
    return {"all": whole, **named, "rest": whole - sum(named.values())}


def run_round(program: str, node: launch.Running, words: str) -> Cost:
    """The shares of threads are those of the round and its warm-up together."""
    before = thread_seconds(node.pids[0])
    figures = run(program, node, words, ROUND_TIME)
    spent = {kind: seconds - before[kind] for kind, seconds in thread_seconds(node.pids[0]).items()}
    return {kind: figures["server_us"] * seconds / spent["all"] for kind, seconds in spent.items()}


def run_new(program: str, words: str, cpu_count: int = 1) -> Cost:
    """What an operation costs on a new node, which has a shard for each CPU."""
    with launch.serving(launch.prepare(launch.Server([program])), launch.CPUS[:cpu_count], graceful=True) as new:
        return run_round(program, new, words)


def tell(what: str, pairs: list[tuple[Cost, Cost]]) -> None:
    """Each pair is a round: of the node in question, and of a new one with one shard."""

    def beside(kind: str) -> str:
        owns, bases = (tables.spread([cost[kind] for cost in costs]) for costs in zip(*pairs, strict=True))
        return f"{owns} µs beside {bases} µs"

    ratios = tables.spread([own["all"] / base["all"] for own, base in pairs])
    parts = (f"    {kind}: {beside(kind)}" for kind in (*THREADS, "rest"))
    print(f"{what}: {beside('all')}, {ratios} ×", *parts, sep="\n", flush=True)


def measure_grown(program: str, name: str, round_count: int) -> None:
    growth = GROWTHS[name]
    with launch.serving(launch.prepare(launch.Server([program]))) as grown:
        count = 0
        while count < growth.operation_count:
            figures = run(program, grown, growth.fill, FILL_TIME)
            count += round(figures["per_s"] * (WARMUP_TIME + FILL_TIME))
            print(f"{name}: about {count:,}, {figures['server_us']} µs", file=sys.stderr, flush=True)
        size_mb = threads.resident_mb(grown.pids[0])
        for words in growth.loads:
            pairs = [(run_round(program, grown, words), run_new(program, words)) for _ in range(round_count)]
            tell(f"{name} ({size_mb} MB), {words}", pairs)


def measure_shards(program: str, round_count: int) -> None:
    pairs = [(run_new(program, SEND, 2), run_new(program, SEND)) for _ in range(round_count)]
    tell(f"shards, {SEND}", pairs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("growths", nargs="+", choices=[*GROWTHS, "shards"])
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    program = launch.found(options.program)
    for name in options.growths:
        if name == "shards":
            measure_shards(program, options.rounds)
        else:
            measure_grown(program, name, options.rounds)


if __name__ == "__main__":
    main()
