#!/usr/bin/env python3
"""Plots one node's throughput against its shard count, with latency, CPU per thread and lock waits.

    bench/shards.py target/release/jindou --html shards.html

Each run starts a new node under TMPDIR, which should be on the disk to be measured. The exit status is 1 if a run fails
delivery verification. Nodes listen on free loopback ports from 20000 to 31999, and ignore exported WK_* variables.
"""
import argparse
import collections
import datetime
import pathlib
import re
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import display
import launch
import machine
import threads
import turns
from display import number
from threads import Thread

WARMUP_TIME = 2
SHARD_COUNT_MAX = 1024
PARTNERS = 10
# Kinds of thread that use less of the node's CPU time are not listed, unless they wait for locks.
SHARE_MIN = 0.002
LEGEND = (
    "Shares are of the node's CPU time. Waits are the mean percentage of elapsed time per thread. Lock waits are sampled: any futex "
    "wait of a shard, and other threads' waits for a mutex or read lock. The projected limit is not measured: it is the number of "
    "cores in use at which the busiest non-shard thread would saturate, if its share stayed the same. It is optimistic when "
    "shards outnumber CPUs, because they then cost more per message."
)


class Run(NamedTuple):
    shards: int
    results: dict[str, Any]
    threads: list[Thread]
    seconds: float

    def busiest(self) -> Thread:
        others = (thread for thread in self.threads if not thread.is_shard and thread.name != threads.EXITED)
        return max(others, key=lambda thread: thread.cpu)

    def cpu(self) -> float:
        return sum(thread.cpu for thread in self.threads)

    def share(self, cpu: float) -> str:
        return f"{number(100 * cpu / self.cpu())}%"

    def wait(self, times: list[float | None]) -> str:
        known = [value for value in times if value is not None]
        return f"{number(100 * statistics.mean(known) / self.seconds)}%" if known else "–"


def measure(shards: int, load: turns.Load, cpus: tuple[list[int], list[int]], options: argparse.Namespace) -> Run:
    server_cpus, generator_cpus = cpus
    generator = options.generator or options.program
    start = launch.prepare(launch.Server([options.program]), settings={"WK_SHARDS": str(shards)})
    with ThreadPoolExecutor(1) as pool, launch.serving(start, server_cpus, settle=0) as running:
        if failures := turns.preload(generator, running, load, generator_cpus):
            sys.exit(f"{shards} shards: {'; '.join(failures)}")
        pending = pool.submit(turns.put_on, generator, running, load.words, generator_cpus)
        time.sleep(WARMUP_TIME)
        used = threads.profile(running.pids[0], options.seconds)
        results = pending.result()
    if results["failures"]:
        sys.exit(f"{shards} shards: {'; '.join(results['failures'])}")
    print(f"{shards} shards: {number(results['per_s'])}/s", file=sys.stderr, flush=True)
    return Run(shards, results, used, options.seconds)


def summary(runs: list[Run], every: list[Run], cpu_count: int) -> list[list[str]]:
    rows = [[
        "shards", "per second", "p50, ms", "p99, ms", "CPU, µs", "cores used", "busiest non-shard thread", "projected limit, cores",
        "shard lock wait", "notes",
    ]]
    for run in runs:
        busiest = run.busiest()
        notes = {"more shards than CPUs": run.shards > cpu_count, "generator saturated": run.results.get("generator_is_limit")}
        rows.append([
            str(run.shards),
            display.spread([other.results["per_s"] for other in every if other.shards == run.shards]),
            *(number(run.results[key]) for key in ("p50_ms", "p99_ms", "server_us")),
            number(run.cpu() / run.seconds),
            f"{run.share(busiest.cpu)} ({busiest.name})",
            f"{run.cpu() / busiest.cpu:.0f}",
            run.wait([thread.locked for thread in run.threads if thread.is_shard]),
            "; ".join(note for note, applies in notes.items() if applies),
        ])
    return rows


def by_thread(runs: list[Run]) -> list[list[str]]:
    rows = [["shards", "threads", "active", "total share", "busiest one's share", "lock wait", "wait for a CPU"]]
    for run in runs:
        kinds = collections.defaultdict(list)
        for thread in sorted(run.threads, key=lambda thread: -thread.cpu):
            kinds[re.sub(r"-?\d+$", "", thread.name)].append(thread)
        for name, own in kinds.items():
            total = sum(thread.cpu for thread in own)
            if total < SHARE_MIN * run.cpu() and not any(thread.locked for thread in own):
                continue
            details = [run.share(own[0].cpu), run.wait([thread.locked for thread in own]), run.wait([thread.queued for thread in own])]
            count, *details = ["–"] * 4 if name == threads.EXITED else [str(len(own)), *details]
            rows.append([str(run.shards), name, count, run.share(total), *details])
    return rows


def charts(runs: list[Run], cpu_count: int) -> list[str]:
    lines = {
        "Throughput": {"per second": [run.results["per_s"] for run in runs]},
        "Latency, ms": {name: [run.results[f"{name}_ms"] for run in runs] for name in ("p50", "p99")},
        "Busiest non-shard thread": {"% of the node's CPU time": [100 * run.busiest().cpu / run.cpu() for run in runs]},
    }
    return [display.chart(title, [run.shards for run in runs], own, cpu_count) for title, own in lines.items()]


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server")
    parser.add_argument("shards", nargs="*", type=int, help="shard counts (default: 1, 2, 4, … up to the server's CPUs)")
    parser.add_argument("--html", type=pathlib.Path, metavar="FILE", help="write the charts and tables to this page")
    parser.add_argument("--seconds", type=float, default=8, help="measured time of each run (default: 8)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--workload", help="a `jindou bench` workload with --warmup and --duration (default: direct messages, 10 partners per user)")
    parser.add_argument("--generator", type=launch.found, help="the program that runs `bench` (default: the server)")
    parser.add_argument(
        "--generator-cpus", type=int, default=len(launch.CPUS) // 3, metavar="N",
        help="CPUs reserved for the generator; with 0 it shares the server's (default: a third)",
    )
    options = parser.parse_args()
    if not 0 <= options.generator_cpus < len(launch.CPUS):
        parser.error(f"--generator-cpus must be between 0 and {len(launch.CPUS) - 1}")
    if min(options.rounds, options.seconds, *options.shards) <= 0:
        parser.error("shard counts, --rounds and --seconds must be positive")
    if any(count > SHARD_COUNT_MAX for count in options.shards):
        parser.error(f"a node has at most {SHARD_COUNT_MAX} shards")
    if options.html and not options.html.parent.is_dir():
        parser.error(f"{options.html.parent} is not a directory")
    return options


def main() -> None:
    options = parse()
    cpu_count = len(launch.CPUS) - options.generator_cpus
    ordered = sorted(launch.CPUS, key=machine.core)
    cpus = ordered[:cpu_count], ordered[cpu_count:] or ordered
    counts = sorted(set(options.shards or [cpu_count, *(1 << power for power in range(cpu_count.bit_length()))]))
    connections = min(20_000, max(2_000, 250 * cpu_count))
    words = options.workload or f"send -n {connections} -k 1 --partners {PARTNERS} --threads {options.generator_cpus or 1}"
    words += f" --warmup {WARMUP_TIME}s --duration {options.seconds:g}s"
    load = turns.Load("", words, preload=0 if options.workload else PARTNERS * connections)
    about = (
        f"{datetime.datetime.now(datetime.UTC).date()}: {machine.summary(machine.describe())}. Jindou {machine.version(options.program)}. "
        f"Server CPUs: {cpu_count}; generator CPUs: {options.generator_cpus or 'shared'}. Workload: {words}. "
        f"Interleaved rounds: {options.rounds}; the one with the median throughput is shown. All runs passed verification."
    )
    every = [measure(count, load, cpus, options) for _ in range(options.rounds) for count in counts]
    every.sort(key=lambda run: (run.shards, run.results["per_s"]))
    runs = every[(options.rounds - 1) // 2 :: options.rounds]
    sections = {"Results": summary(runs, every, cpu_count), "Threads": by_thread(runs)}
    texts = ("\n".join([*display.head(header), *map(display.row, rows)]) for header, *rows in sections.values())
    print(about, *texts, LEGEND, sep="\n\n")
    if options.html:
        parts = (display.element("h2", title) + display.table(rows) for title, rows in sections.items())
        body = [display.element("p", about), *charts(runs, cpu_count), *parts, display.element("p", LEGEND)]
        options.html.write_text(display.page("Throughput by shard count", body), encoding="utf-8")


if __name__ == "__main__":
    main()
