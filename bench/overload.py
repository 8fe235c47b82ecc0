#!/usr/bin/env python3
"""Measures calm users, busy senders and goodput under overload (G18), on one cluster per row.

    bench/overload.py target/release/jindou all --shards 1,4 --transports tcp,wss

Phases at the peak rate alternate with phases above it. A round's goodput is relative to the mean of the peaks before and
after it. The generator has a CPU of its own, because offering more would otherwise take time from the nodes. The exit
status is 1 if a message is lost or reordered, a calm user's send fails, or the median goodput of a row is below 90%.
Latencies are only reported, because they depend on the machine.
"""
import argparse
import itertools
import json
import pathlib
import resource
import statistics
import subprocess
import sys
import tempfile
from typing import Any, NamedTuple

import launch

GOODPUT_MIN = 90
# Each sends every five seconds on average. On a slow machine, a busy connection is served only about once a second.
CALM_USERS = "--unrelated-pairs 512 --unrelated-rate 200"
# A phase spans at least one memtable flush.
PEAK_PHASE = "--warmup 2s --duration 6s"
OVERLOAD_PHASE = "--warmup 4s --duration 6s --before 0s --after 3s"
PHASE_TIMEOUT = 200


class Row(NamedTuple):
    nodes: int
    connections: int
    # Per connection, at the peak.
    in_flight: int
    factor: float = 2


ROWS = {
    # One CPU cannot generate twice what one node serves.
    "one-node": Row(nodes=1, connections=8_000, in_flight=2, factor=1.3),
    "few": Row(nodes=3, connections=200, in_flight=40),
    "many": Row(nodes=3, connections=8_000, in_flight=2),
}


class Round(NamedTuple):
    peak: float
    goodput_percent: float
    calm_p50_ms: float
    calm_p99_ms: float
    # Includes the warm-up, in which busy and calm connections have no history that tells them apart.
    calm_onset_p99_ms: float
    # Until the acknowledgement or the rejection, whichever is slower.
    busy_p99_ms: float
    calm_failed: float

    def __str__(self) -> str:
        return (f"peak {self.peak:,.0f}/s, goodput {self.goodput_percent:.0f}%, calm p50/p99 {self.calm_p50_ms:.0f}/{self.calm_p99_ms:.0f} ms "
                f"(p99 {self.calm_onset_p99_ms:.0f} with the onset), busy p99 {self.busy_p99_ms:,.0f} ms, calm sends failed {self.calm_failed:.0f}")


def phase(start: launch.Start, row: Row, generator: str, arguments: str) -> dict[str, Any]:
    """Runs the generator once, and returns its report."""
    with tempfile.TemporaryDirectory() as folder:
        result = pathlib.Path(folder, "report.json")
        command = [
            generator, "bench", *arguments.split(), *start.words, "--connections", str(row.connections), "--in-flight", str(row.in_flight),
            "--http", ",".join(f"http://127.0.0.1:{node.port('http')}" for node in start.nodes),
            "--source", "127.0.0.2-127.0.0.17", "--json", str(result),
        ]
        ended = subprocess.run(launch.pinned(launch.CPUS[-1:], command), capture_output=True, text=True, timeout=PHASE_TIMEOUT, check=False)
        if ended.returncode:
            raise RuntimeError(ended.stdout + ended.stderr)
        return dict(json.loads(result.read_text()))


def measure(start: launch.Start, row: Row, generator: str, round_count: int) -> list[Round]:
    def peak() -> float:
        return float(phase(start, row, generator, f"send {PEAK_PHASE}")["acked_per_s"])

    rounds: list[Round] = []
    before = peak()
    for number in range(1, round_count + 1):
        report = phase(start, row, generator, f"overload --factor {row.factor} --peak {before} {OVERLOAD_PHASE} {CALM_USERS}")
        after = peak()
        mean = (before + after) / 2
        settled, during = (report["unrelated"][name] for name in ("settled", "during"))
        rounds.append(Round(
            peak=mean,
            goodput_percent=100 * report["acked_per_s"] / mean,
            calm_p50_ms=settled["latency"]["p50_us"] / 1e3,
            calm_p99_ms=settled["latency"]["p99_us"] / 1e3,
            calm_onset_p99_ms=during["latency"]["p99_us"] / 1e3,
            busy_p99_ms=max(report[name]["p99_us"] for name in ("sendack", "rejection")) / 1e3,
            calm_failed=during["failed"],
        ))
        print(f"  round {number}: {rounds[-1]}", flush=True)
        before = after
    return rounds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server")
    parser.add_argument("rows", nargs="+", choices=[*ROWS, "all"])
    parser.add_argument("--generator", type=launch.found, help="the program that runs `bench` (default: the server)")
    parser.add_argument("--shards", default="1", help="per node, separated by commas")
    parser.add_argument("--transports", default="tcp", help="tcp, wss or both, separated by a comma")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    _, file_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (file_limit, file_limit))
    names = list(ROWS) if "all" in options.rows else options.rows
    goodputs, has_failed = [], False
    for name in names:
        rounds: list[Round] = []
        for shards, transport in itertools.product(options.shards.split(","), options.transports.split(",")):
            print(f"{name}, {transport}, shards: {shards}", flush=True)
            settings = {"WK_SHARDS": shards, "WK_PINNING": "never"}
            start = launch.prepare(launch.Server([options.program]), ROWS[name].nodes, settings, transport)
            try:
                with launch.serving(start, launch.CPUS[:-1], settle=1):
                    rounds += measure(start, ROWS[name], options.generator or options.program, options.rounds)
            except RuntimeError as error:
                print(f"  FAILED   {error}", flush=True)
                has_failed = True
        if rounds:
            median = Round(*(statistics.median(figures) for figures in zip(*rounds, strict=True)))
            print(f"{name}, median of {len(rounds)} rounds: {median}", flush=True)
            goodputs.append(f"{name} {median.goodput_percent:.0f}%")
            has_failed |= median.goodput_percent < GOODPUT_MIN or any(one.calm_failed for one in rounds)
    print(f"median goodput of the peak: {', '.join(goodputs)}")
    sys.exit(int(has_failed))


if __name__ == "__main__":
    main()
