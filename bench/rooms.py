#!/usr/bin/env python3
"""Runs room scenarios, each on fresh local servers, and prints the median of each result.

    bench/rooms.py target/release/jindou peers --peer nats:nats-server --peer centrifugo:centrifugo --rounds 3

The runs of a scenario are interleaved. One node has the first CPU and the generator the last; several nodes share all.
The exit status is 1 if a run fails.
"""
import argparse
import contextlib
import json
import pathlib
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any, NamedTuple

import launch

# Seconds that a run may take beyond its load.
TIMEOUT = 600
# The results, by their path in the report, with a divisor.
RESULTS = {
    "CPU µs/delivery": ("server.cpu_us_per_unit", 1),
    "cores": ("server.cores", 1),
    "MB": ("server.resident", 1e6),
    "p50 ms": ("recv.p50_us", 1e3),
    "p99 ms": ("recv.p99_us", 1e3),
    "accepted": ("sends.accepted", 1),
    "delivered": ("delivered", 1),
    "skipped": ("check.skipped", 1),
    "disconnects": ("check.disconnects", 1),
    "longest pause ms": ("longest_pause_ms", 1),
    "joins/CPU s": ("joins.per_cpu_second", 1),
    "B/viewer": ("joins.bytes_per_viewer", 1),
    "B written by joins": ("joins.written", 1),
    "link B/message": ("nodes.link_bytes_per_message", 1),
    "unrelated failed": ("unrelated.during.failed", 1),
    "unrelated p99 ms": ("unrelated.during.latency.p99_us", 1e3),
}
# Unrelated users would add to the CPU time of the room.
ALONE = "--unrelated-pairs 1 --unrelated-rate 2 --normal 2s"


class Run(NamedTuple):
    arguments: str
    nodes: int = 1
    kills_leader: bool = False
    # KIND:PROGRAM, if the server is not Jindou.
    peer: str = ""


SCENARIOS = {
    "peers": [Run(f"--viewers 15000 {ALONE}")],
    "quiet": [Run(f"--viewers {count} --rate 1 {ALONE}") for count in (100, 15_000)],
    "tenfold": [Run(f"--viewers {count} {ALONE}", nodes) for nodes in (1, 3) for count in (1_500, 15_000)],
    "saturated": [Run("--viewers 15000 --senders 20 --rate 2000", nodes) for nodes in (1, 3)],
    "failover": [Run("--viewers 9000 --senders 3 --after 8s", 3, kills_leader=True)],
    "connections": [Run(f"--viewers 90000 --rate 2 {ALONE}", 5)],
}


def room_leader(start: launch.Start, room: str) -> int:
    """The index of the node that leads a room."""
    api = start.nodes[0].settings["WK_HTTPADDR"]
    return int(json.loads(launch.get(f"http://{api}/cluster/channels/{room}/9/config"))["learder_id"]) - 1


def kill_leader(running: launch.Running, generator: subprocess.Popen[bytes], log: pathlib.Path, delay: float) -> None:
    while "load started" not in log.read_text(errors="replace"):
        if generator.poll() is not None:
            return
        time.sleep(0.1)
    room = log.read_text().partition("created room ")[2].split()[0]
    time.sleep(delay)
    running.processes[room_leader(running.start, room)].kill()


def measure(run: Run, options: argparse.Namespace) -> dict[str, Any]:
    """Performs a run once and returns the generator's report."""
    kind, _, program = run.peer.partition(":")
    server = launch.Server([launch.found(program)], kind) if run.peer else launch.Server([options.program])
    settings = {"WK_SHARDS": str(options.shards), "WK_PINNING": "never"}
    start = launch.prepare(server, run.nodes, settings, "tcp" if run.peer else options.transport)
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        is_shared = run.nodes * options.shards > 1
        running = stack.enter_context(launch.serving(start, launch.CPUS if is_shared else launch.CPUS[:1]))
        log, result = folder / "bench.log", folder / "report.json"
        result.write_text("")
        command = [
            options.program, "bench", "room", *start.words, "--source", "127.0.0.2-127.0.0.17", "--json", str(result),
            "--duration", f"{options.seconds}s", "--before", "2s", "--after", "4s", *run.arguments.split(),
            *(f"--pid={pid}" for pid in running.pids), *shlex.split(options.extra),
        ]
        if not run.peer:
            command += ["--metrics", ",".join(f"http://{node.settings['WK_MANAGER_ADDR']}/metrics" for node in start.nodes)]
        command = launch.pinned(launch.CPUS if is_shared else launch.CPUS[-1:], command)
        generator = stack.enter_context(launch.process(command, log, folder, {}))
        if run.kills_leader:
            kill_leader(running, generator, log, options.seconds / 3)
        generator.wait(options.seconds + TIMEOUT)
        return dict(json.loads(result.read_text() or json.dumps({"failures": [log.read_text().strip()]})))


def lookup(report: Any, path: str) -> float | None:
    for key in path.split("."):
        report = (report or {}).get(key)
    return None if report is None else float(report)


def summarize(reports: list[dict[str, Any]]) -> str:
    parts = []
    for name, (path, divisor) in RESULTS.items():
        values = [value / divisor for report in reports if (value := lookup(report, path)) is not None]
        if values:
            median = statistics.median(values)
            parts.append(f"{name} {median:,.0f}" if abs(median) >= 100 else f"{name} {median:.3g}")
    return ", ".join(parts)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server and generator")
    parser.add_argument("scenarios", nargs="+", choices=[*SCENARIOS, "all"])
    parser.add_argument("--peer", action="append", default=[], help="nats:PROGRAM or centrifugo:PROGRAM, for `peers`")
    parser.add_argument("--shards", type=int, default=1, help="per node")
    parser.add_argument("--transport", choices=["tcp", "ws"], default="ws", help="of Jindou's viewers")
    parser.add_argument("--seconds", type=int, default=15, help="length of the load")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--extra", default="", help="generator arguments that override the scenario's")
    options = parser.parse_args()
    has_failed = False
    for name in SCENARIOS if "all" in options.scenarios else options.scenarios:
        runs = SCENARIOS[name] + [SCENARIOS[name][0]._replace(peer=peer) for peer in options.peer if name == "peers"]
        rounds = [[measure(run, options) for run in runs] for _ in range(options.rounds)]
        for index, run in enumerate(runs):
            reports = [reports[index] for reports in rounds]
            failures = [f"FAILED {text}" for report in reports for text in report["failures"]]
            has_failed |= bool(failures)
            title = f"{name}: {run.peer or 'Jindou'}, {run.nodes} node(s), {run.arguments.removesuffix(ALONE).strip()} {options.extra}"
            print(title, summarize(reports), *failures, sep="\n  ", flush=True)
    sys.exit(int(has_failed))


if __name__ == "__main__":
    main()
