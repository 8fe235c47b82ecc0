#!/usr/bin/env python3
"""Measures a node's memory and restart time with a full deduplication window.

    bench/restart.py target/release/jindou --rate 50000

Each round sends for longer than the shortest window, and then restarts the node after SIGKILL and after SIGTERM.
"""
import argparse
import contextlib
import re
import signal
import statistics
import time

import display
import launch
import threads
import turns

LOAD = "send -n 2000 --partners 10 --arrivals batched --rate {rate} --duration {seconds}s"


def window_mb(node: launch.Node) -> float:
    metrics = launch.get(f"http://{node.settings['WK_MANAGER_ADDR']}/metrics")
    return sum(map(float, re.findall(r"^jindou_dedupe_bytes\S* (\S+)", metrics, re.MULTILINE))) / 1e6


def measure(program: str, options: argparse.Namespace) -> dict[str, float]:
    start = launch.prepare(launch.Server([program]))
    node = start.nodes[0]
    with launch.serving(start) as running, contextlib.ExitStack() as restarts:
        load = turns.put_on(options.programs[0], running, LOAD.format(rate=options.rate, seconds=options.seconds))
        if "per_s" not in load:
            raise SystemExit(f"the load failed: {load['failures']}")
        process, root = running.processes[0], running.folders[0]
        results = {"sends/s": load["per_s"], "window, MB": window_mb(node), "resident, MB": threads.resident_mb(process.pid)}
        command = launch.pinned(launch.CPUS[:1], start.command)
        settings = launch.SETTINGS | node.settings | {"WK_ROOTDIR": str(root)}
        for stop in (signal.SIGKILL, signal.SIGTERM):
            process.send_signal(stop)
            process.wait()
            began = time.monotonic()
            process = restarts.enter_context(launch.process(command, root.parent / f"{stop.name}.log", root.parent, settings))
            if not launch.wait_ready(start.nodes, [process], settle=0):
                raise SystemExit(f"{program} did not restart after {stop.name}")
            results[f"start after {stop.name}, s"] = time.monotonic() - began
        return results | {"resident after that, MB": threads.resident_mb(process.pid)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", type=launch.found, help="the servers to interleave; the first also generates the load")
    parser.add_argument("--rate", type=int, default=50_000, help="sends per second (default: 50,000)")
    parser.add_argument("--seconds", type=int, default=150, help="duration of the load (default: 150)")
    parser.add_argument("--rounds", type=int, default=3, help="the medians are over this many rounds (default: 3)")
    options = parser.parse_args()
    rounds = [[measure(program, options) for program in options.programs] for _ in range(options.rounds)]
    names = list(rounds[0][0])
    print(*display.head(["server", *names]), sep="\n")
    for program, runs in zip(options.programs, zip(*rounds, strict=True), strict=True):
        print(display.row([program, *(display.number(statistics.median(run[name] for run in runs)) for name in names)]))


if __name__ == "__main__":
    main()
