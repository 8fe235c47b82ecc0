#!/usr/bin/env python3
"""Measures descriptors, memory and CPU of each node of an idle local cluster.

    bench/footprint.py target/release/jindou 1x1 3x32 31,32,32

A cluster is NODESxSHARDS, or the shard count of each node.
"""
import argparse
import os
import re
import time
from collections.abc import Iterator

import display
import launch
import threads
import turns

COLUMNS = ["cluster", "node", "descriptors", "threads", "MB", "idle CPU, % of a core", "groups led", "groups led per shard"]
LOAD = "send -n 200 -k 4 --partners 10 --warmup 0s --duration 2s"


def cluster(text: str) -> list[int]:
    nodes, times, shards = text.partition("x")
    counts = [int(shards)] * int(nodes) if times else [int(count) for count in text.split(",")]
    if min(counts) < 1:
        raise ValueError(text)
    return counts


def groups_led(node: launch.Node) -> list[int]:
    metrics = launch.get(f"http://{node.settings['WK_MANAGER_ADDR']}/metrics")
    return [int(count) for count in re.findall(r"^jindou_slots_leading\{.*\} (\d+)", metrics, re.MULTILINE)]


def measure(counts: list[int], options: argparse.Namespace) -> Iterator[list[object]]:
    start = launch.prepare(launch.Server([options.program]), len(counts), {"WK_PINNING": "never"})
    for node, count in zip(start.nodes, counts, strict=True):
        node.settings["WK_SHARDS"] = str(count)
    with launch.serving(start, launch.CPUS, settle=0) as running:
        if options.after_load and (failures := turns.put_on(options.generator or options.program, running, LOAD)["failures"]):
            raise SystemExit(f"the load failed: {failures}")
        time.sleep(options.settle)
        began, before = time.monotonic(), {pid: threads.cpu_seconds(pid) for pid in running.pids}
        time.sleep(options.seconds)
        cores = {pid: (threads.cpu_seconds(pid) - cpu) / (time.monotonic() - began) for pid, cpu in before.items()}
        for number, (node, pid) in enumerate(zip(start.nodes, running.pids, strict=True), 1):
            usage = [*(f"{len(os.listdir(f'/proc/{pid}/{name}')):,}" for name in ("fd", "task")), threads.resident_mb(pid)]
            led = groups_led(node)
            yield [",".join(map(str, counts)), number, *usage, display.number(100 * cores[pid]), sum(led), f"{min(led)}–{max(led)}"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server")
    parser.add_argument("clusters", nargs="+", type=cluster)
    parser.add_argument("--seconds", type=float, default=5, help="measured time (default: 5)")
    parser.add_argument("--settle", type=float, default=10, help="seconds to wait before measuring (default: 10)")
    parser.add_argument("--after-load", action="store_true", help="first send and verify messages for 2 s")
    parser.add_argument("--generator", type=launch.found, help="the program that runs `bench` (default: the server)")
    options = parser.parse_args()
    print(*display.head(COLUMNS), sep="\n")
    for counts in options.clusters:
        for cells in measure(counts, options):
            print(display.row([str(cell) for cell in cells]), flush=True)


if __name__ == "__main__":
    main()
