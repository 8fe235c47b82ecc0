#!/usr/bin/env python3
"""Measures the cost of a send and a delivery on three nodes by shard count, over WebSocket with TLS.

    bench/shard_cost.py target/release/jindou --shards 1 4 16 --driver epoll

CPU time is that of all nodes, less what they use when idle. Latency is meaningful only if every shard has a CPU.
WuKongIM v2 gets the shard count as GOMAXPROCS. The exit status is 1 if a run of the first server fails verification.
"""
import argparse
import collections
import statistics
import sys
import time

import display
import launch
import threads
import turns

LOADS = {
    "send": "send -n 2000 -k 1",
    "group-10": "fanout -g 10 --rate 200",
    "group-100": "fanout -g 100 --rate 50",
    "group": "fanout -g 1000 --rate 10",
    "group-saturated": "fanout -g 1000 -k 32",
}
IDLE_TIME = 3
# Per node. Leaders are balanced in this time, and multicasts begin.
SETTLE_TIME = 4
COLUMNS = {"cpu_us": "CPU, µs", "per_s": "per second", "p50_ms": "p50, ms", "p99_ms": "p99, ms"}


def idle_cores(running: launch.Running, seconds: float = IDLE_TIME) -> float:
    before, start = sum(map(threads.cpu_seconds, running.pids)), time.monotonic()
    time.sleep(seconds)
    return (sum(map(threads.cpu_seconds, running.pids)) - before) / (time.monotonic() - start)


def net_cpu_us(figures: dict[str, float], idle: float) -> float:
    """CPU time per operation in the figures of `turns.read`, less `idle` cores."""
    return round(figures["server_us"] - 1e6 * idle / figures["per_s"], 2)


def measure(program: str, shards: int, options: argparse.Namespace) -> dict[str, dict[str, float]]:
    """The figures of each load that passed."""
    settings = {"WK_SHARDS": str(shards), "GOMAXPROCS": str(shards), "WK_PINNING": "never", "WK_DRIVER": options.driver}
    start = launch.prepare(launch.Server([program]), 3, settings, "wss")
    results = {}
    with launch.serving(start, launch.CPUS, settle=SETTLE_TIME) as running:
        idle = idle_cores(running)
        for name in options.load:
            words = f"{LOADS[name]} --size 200 --warmup 2s --duration {options.seconds:g}s"
            figures = turns.put_on(options.programs[0], running, words, launch.CPUS)
            if not figures["failures"]:
                results[name] = figures | {"cpu_us": net_cpu_us(figures, idle)}
            elif program == options.programs[0]:
                sys.exit(f"{name}, {shards} shards: {'; '.join(figures['failures'])}")
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", type=launch.found, metavar="SERVER", help="the first also generates the load")
    parser.add_argument("--shards", nargs="+", type=int, default=[1, 4, 16])
    parser.add_argument("--load", nargs="+", choices=LOADS, default=list(LOADS))
    parser.add_argument("--driver", choices=["io_uring", "epoll"], default="io_uring")
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if min(options.rounds, options.seconds, *options.shards) <= 0:
        parser.error("--shards, --rounds and --seconds must be positive")
    cases = [(program, shards) for program in options.programs for shards in options.shards]
    runs = collections.defaultdict(list)
    for program, shards in cases * options.rounds:
        for name, figures in measure(program, shards, options).items():
            runs[name, program, shards].append(figures)
    print(*display.head(["load", "server", "shards", "runs passed", *COLUMNS.values()]), sep="\n")
    for name in options.load:
        for program, shards in cases:
            passed = runs[name, program, shards]
            medians = (display.number(statistics.median(run[key] for run in passed)) if passed else "–" for key in COLUMNS)
            print(display.row([name, program, str(shards), str(len(passed)), *medians]))


if __name__ == "__main__":
    main()
