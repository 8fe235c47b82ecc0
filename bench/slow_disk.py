#!/usr/bin/env python3
"""Measures one node's acknowledgement latency by shard count on a disk with limited IOPS.

    bench/slow_disk.py target/release/jindou 1 15 47

Needs root and the cgroup I/O controller. Each run throttles only its own loop device. --scale divides the IOPS and the
rate, so that a few CPUs suffice for many shards; latencies are reported as measured.
"""
import argparse
import collections
import re
import sys

import display
import launch
import turns
import volumes

CONNECTIONS = 400


def counters(running: launch.Running) -> dict[str, float]:
    page = launch.get(f"http://127.0.0.1:{running.start.nodes[0].port('manager')}/metrics")
    sums: dict[str, float] = collections.defaultdict(float)
    for name, value in re.findall(r"^jindou_(\w+)(?:\{.*\})? (\S+)$", page, re.MULTILINE):
        sums[name] += float(value)
    return sums


def measure(shards: int, options: argparse.Namespace) -> list[float]:
    start = launch.prepare(launch.Server([options.program]), settings={"WK_SHARDS": str(shards), "WK_DRIVER": options.driver})
    with launch.serving(start, launch.CPUS, on_volumes=True) as running:

        def send(words: str) -> float:
            results = turns.put_on(options.generator or options.program, running, f"send -n {CONNECTIONS} --warmup 0s {words}")
            if results["failures"]:
                sys.exit(f"{shards} shards: {'; '.join(results['failures'])}")
            return float(results["p99_ms"])

        # Creates the chats.
        send(f"--rate {CONNECTIONS // 4} --duration 5s")
        load = f"--rate {options.rate // options.scale} --arrivals poisson"
        with volumes.throttled(running.folders[0], running.pids[0], options.iops // options.scale, not options.process_only):
            send(f"{load} --duration {options.seconds / 2:g}s")
            before = counters(running)
            p99 = send(f"{load} --duration {options.seconds:g}s")
            after = counters(running)
    names = ("send_ack_seconds_count", "send_ack_seconds_sum", "log_fsyncs_total", "log_shared_appends_total")
    sends, seconds, writes, shared = (after[name] - before[name] for name in names)
    return [1000 * seconds / sends, p99, writes / sends, shared / sends]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server")
    parser.add_argument("shards", nargs="*", type=int, default=[1, 15, 47], help="shard counts (default: 1 15 47)")
    parser.add_argument("--driver", choices=("io_uring", "epoll"), default="io_uring")
    parser.add_argument("--iops", type=int, default=3000, help="write operations per second (default: 3000)")
    parser.add_argument("--process-only", action="store_true", help="do not count the writes of ext4's journal, as with a container's I/O limit")
    parser.add_argument("--rate", type=int, default=5000, help="sends per second (default: 5000)")
    parser.add_argument("--scale", type=int, default=100, help="default: 100")
    parser.add_argument("--seconds", type=float, default=30, help="measured time, after a warm-up of half that (default: 30)")
    parser.add_argument("--generator", type=launch.found, help="the program that runs `bench` (default: the server)")
    options = parser.parse_args()
    if min(options.scale, options.seconds, *options.shards) <= 0 or options.scale > min(options.iops, options.rate):
        parser.error("values must be positive, and --scale at most --iops and --rate")
    runs = [measure(shards, options) for shards in options.shards]
    print(*display.head(["shards", "mean ÷ first row's", "mean, ms", "p99, ms", "log writes per send", "shared appends per send"]), sep="\n")
    for shards, run in zip(options.shards, runs, strict=True):
        print(display.row([str(shards), *map(display.number, [run[0] / runs[0][0], *run])]))


if __name__ == "__main__":
    main()
