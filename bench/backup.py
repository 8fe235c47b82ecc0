#!/usr/bin/env python3
"""Measures backup and restore on fresh local nodes.

    bench/backup.py target/release/jindou --gigabytes 0.5

TMPDIR needs room for about NODES + 2 times the data. The exit status is 1 if a target is missed.
"""
import argparse
import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

import display
import launch
import threads
from retention import PROBE, QUIET_WINDOWS, WINDOW, run_load

# Approximate bytes of a message's record besides its payload.
RECORD_OVERHEAD = 105
MEMORY_MB_MAX = 256


class Usage(NamedTuple):
    """The cost of one command."""

    report: dict[str, Any]
    seconds: float
    cpu_seconds: float
    node_cpu_seconds: float
    peak_mb: float
    # The largest growth of a node.
    node_mb: float

    @property
    def data_mb(self) -> float:
        return float(self.report["data_bytes" if "data_bytes" in self.report else "bytes"]) / 1e6

    @property
    def per_core(self) -> float:
        return self.data_mb / (self.cpu_seconds + self.node_cpu_seconds)


def peak_mb(pid: int) -> float:
    status = pathlib.Path(f"/proc/{pid}/status").read_text()
    return int(re.findall(r"VmHWM:\s*(\d+)", status)[0]) * 1024 / 1e6


@contextlib.contextmanager
def measuring(command: list[str], folder: pathlib.Path, pids: list[int]) -> Iterator[concurrent.futures.Future[Usage]]:
    """Runs a command in the background. `pids` are the nodes that work for it."""
    for pid in pids:
        # Resets the peak to the current resident size.
        pathlib.Path(f"/proc/{pid}/clear_refs").write_text("5")
    resident = {pid: peak_mb(pid) for pid in pids}
    cpu_before, began, log = sum(map(threads.cpu_seconds, pids)), time.monotonic(), folder / "command.log"

    def finish(child: int) -> Usage:
        _, status, used = os.wait4(child, 0)
        seconds, output = time.monotonic() - began, log.read_text()
        # Progress precedes the report.
        start = re.search(r"^\{", output, re.MULTILINE)
        if status or not start:
            sys.exit(f"{' '.join(command)} failed:\n{output}")
        report, _ = json.JSONDecoder().raw_decode(output, start.start())
        node_cpu = sum(map(threads.cpu_seconds, pids)) - cpu_before
        growth = max([0.0, *(peak_mb(pid) - before for pid, before in resident.items())])
        return Usage(report, seconds, used.ru_utime + used.ru_stime, node_cpu, used.ru_maxrss * 1024 / 1e6, growth)

    settings = {**launch.SETTINGS, **launch.IM_SETTINGS, "WK_ROOTDIR": str(folder)}
    with concurrent.futures.ThreadPoolExecutor() as pool, launch.process([*command, "--json"], log, folder, settings) as process:
        yield pool.submit(finish, process.pid)


def show(name: str, usage: Usage) -> Usage:
    rates = [usage.data_mb, usage.seconds, usage.data_mb / usage.seconds]
    costs = [usage.cpu_seconds, usage.node_cpu_seconds, usage.peak_mb, usage.node_mb]
    stored = display.number(usage.report["stored_bytes"] / 1e6) if "stored_bytes" in usage.report else ""
    print(display.row([name, stored, *map(display.number, rates + costs)]), flush=True)
    return usage


def measure(name: str, command: list[str], folder: pathlib.Path, pids: list[int]) -> Usage:
    with measuring(command, folder, pids) as usage:
        return show(name, usage.result())


def create(running: launch.Running, destination: pathlib.Path) -> list[str]:
    server = f"http://{running.start.nodes[0].settings['WK_HTTPADDR']}"
    return [*running.start.command, "backup", "create", "--server", server, "--to", str(destination)]


def fill(running: launch.Running, options: argparse.Namespace, share: float) -> None:
    """Every call appends to the same channels."""
    count = max(1, round(share * options.gigabytes * 1e9 / (options.size + RECORD_OVERHEAD)))
    senders = f"-n {options.channels} -k {options.in_flight} --offline"
    run_load(running, f"send {senders} --size {options.size} --warmup 0s --duration 600m --drain 60s --messages {count}")
    time.sleep(options.settle)


def measure_latency(running: launch.Running, folder: pathlib.Path) -> tuple[Usage, list[float], list[float]]:
    """Returns the p99 of each window without and with a backup at the default rate limit."""
    # The first run creates the channels.
    quiet = [run_load(running, PROBE)["p99_ms"] for _ in range(1 + QUIET_WINDOWS)][1:]
    with measuring(create(running, folder / "limited"), folder, running.pids) as usage:
        busy = [run_load(running, PROBE)["p99_ms"]]
        while not usage.done():
            busy.append(run_load(running, PROBE)["p99_ms"])
    quiet += [run_load(running, PROBE)["p99_ms"] for _ in range(QUIET_WINDOWS)]
    # The backup ended during the last window.
    return show("full, default rate, under load", usage.result()), quiet, busy[:-1] or busy


def run(options: argparse.Namespace, folder: pathlib.Path) -> bool:
    """Returns whether all targets are met."""
    server, backups, restored = launch.Server([options.program]), folder / "backups", str(folder / "restored")
    costs = ["command CPU, s", "node CPU, s", "command peak, MB", "node growth, MB"]
    print(*display.head(["step", "stored, MB", "data, MB", "seconds", "MB/s", *costs]), sep="\n", flush=True)
    with launch.serving(launch.prepare(server, options.nodes)) as running:
        unlimited = [*create(running, backups), "--rate-limit", "0"]
        fill(running, options, 1)
        full = measure("full", unlimited, folder, running.pids)
        fill(running, options, 0.01)
        incremental = measure("incremental", unlimited, folder, running.pids)
        limited, quiet, busy = measure_latency(running, folder)
    measure("verify", [options.program, "backup", "verify", "--from", str(backups)], folder, [])
    # The node below has the default ID.
    restore = measure("restore", ["env", "WK_CLUSTER_NODEID=1001", options.program, "restore", "--from", str(backups), "--dir", restored], folder, [])
    began = time.monotonic()
    with launch.serving(launch.prepare(server, 1, {"WK_DATADIR": restored}), settle=0):
        print(f"\nThe restored node was ready after {time.monotonic() - began:.1f} s.")
    print(f"Client p99 in windows of {WINDOW} s: {display.spread(quiet)} ms without a backup, {display.spread(busy)} ms with one.\n")

    targets = [
        ("backup, MB/s per core", full.per_core, "≥", 100),
        ("restore, MB/s per core", restore.per_core, "≥", 50),
        ("backup memory, MB", max(usage.peak_mb + usage.node_mb for usage in (full, incremental, limited)), "<", MEMORY_MB_MAX),
        ("restore memory, MB", restore.peak_mb, "<", MEMORY_MB_MAX),
        ("client p99 ÷ quiet", statistics.median(busy) / statistics.median(quiet), "<", 2),
        ("incremental, % of full", 100 * incremental.report["stored_bytes"] / full.report["stored_bytes"], "<", 3),
    ]
    print(*display.head(["result", "measured", "target", "met"]), sep="\n")
    met = []
    for name, value, relation, limit in targets:
        met.append(value < limit if relation == "<" else value >= limit)
        print(display.row([name, display.number(value), f"{relation} {limit}", "yes" if met[-1] else "NO"]))
    return all(met)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server")
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1)
    parser.add_argument("--gigabytes", type=float, default=5, help="uncompressed size of the stored messages (default: 5)")
    for name, default, meaning in (
        ("size", 256, "payload bytes"),
        ("channels", 500, "channels, each with its own sender"),
        ("in-flight", 20, "sends in flight per channel while storing"),
        ("settle", 25, "seconds between storing and measuring, in which the nodes compact and release memory"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, help=f"{meaning} (default: {default})")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        sys.exit(0 if run(options, pathlib.Path(folder)) else 1)


if __name__ == "__main__":
    main()
