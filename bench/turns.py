#!/usr/bin/env python3
"""Runs workloads on several servers, interleaved, so that a drift in the machine's speed affects all alike.

    bench/turns.py --load three Jindou=target/release/jindou JetStream=jetstream:nats-server \\
      "v2.2.5=wukongim --config=none.yaml --ignoreMissingConfig=true"

Each run has a fresh server on the first CPU, and `jindou bench` on the second. Three nodes share both CPUs with it. `nats:` and
`centrifugo:` run only fan-out, and `jetstream:` only the three-node loads. Prints medians, with the range in parentheses.
The packaged build is trained on these loads. The published results come from page.py.
The exit status is 1 if the first server fails in any run. The TLS workloads need `openssl`.
"""
import argparse
import contextlib
import json
import pathlib
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import display
import launch
import machine
from launch import Running, Server, found

SEND = "send -n 100 -k 10 --warmup 2s --duration 5s"
COLUMNS = {"server_us": "CPU, µs", "per_s": "per second", "p50_ms": "p50, ms", "p99_ms": "p99, ms"}


class Load(NamedTuple):
    """A load's title and its arguments to `jindou bench`."""

    what: str
    words: str
    # Where clients connect.
    door: str = "tcp"
    # Settings of the server.
    settings: dict[str, str] | None = None
    node_count: int = 1
    # Between nodes.
    round_trip_ms: float = 0
    # Messages sent beforehand. A timed warm-up would leave a slower server still creating its chats.
    preload: int = 0
    # CPUs of a single node, which runs a shard on each.
    cpu_count: int = 0

    def prepare(self, server: Server) -> launch.Start:
        return launch.prepare(server, self.node_count, self.settings, self.door, self.round_trip_ms)

    def lasting(self, seconds: float | None) -> Load:
        return self._replace(words=re.sub(r"--duration \S+", f"--duration {seconds:g}s", self.words)) if seconds else self


LOADS = {
    "partners": Load(
        "Direct messages, 2,000 × 1, 10 partners each", "send -n 2000 -k 1 --partners 10 --warmup 1s --duration 5s", preload=20_000
    ),
    "100x10": Load("Direct messages, 100 × 10", SEND),
    "shards": Load("100 × 10 on two shards", "send -n 100 -k 10 --warmup 2s --duration 16s", cpu_count=2),
    "1000x1": Load("Direct messages, 1,000 × 1", "send -n 1000 -k 1 --warmup 2s --duration 5s"),
    "1x1": Load(
        "Direct messages, 2 × 1",
        "send -n 2 -k 1 --warmup 1s --duration 4s",
    ),
    "day": Load(
        "1,000 sends/s from 200 connections",
        "send -n 200 --rate 1000 --arrivals poisson --spin 0.2ms --warmup 2s --duration 6s",
    ),
    "group32": Load(
        "Group of 1,000 online, 32 in flight", "fanout -g 1000 -k 32 --warmup 2s --duration 4s"
    ),
    "group1": Load("Group of 1,000 online, 1 in flight", "fanout -g 1000 -k 1 --warmup 2s --duration 4s"),
    "connect": Load("Connect with key exchange", "idle -n 3000 --dials 64 --hold 1s"),
    "http": Load("`/message/send`, 64 concurrent", "requests send -n 64 --warmup 2s --duration 5s"),
    "first": Load(
        "`/message/send`, first message of a chat", "requests first -n 64 --warmup 2s --duration 5s"
    ),
    "ws": Load("100 × 10 over WebSocket", SEND, door="ws"),
    "wss": Load("100 × 10 over WebSocket with TLS", SEND, door="wss"),
    "wss-group": Load(
        "Group of 1,000 over WebSocket with TLS, 32 in flight", "fanout -g 1000 -k 32 --warmup 2s --duration 4s", door="wss"
    ),
    "plain": Load("100 × 10 unencrypted", SEND, settings={"WK_DISABLEENCRYPTION": "true"}),
    "rpc": Load("100 × 10 as JSON-RPC", SEND + " --rpc"),
    "ws-rpc": Load("100 × 10 as JSON-RPC over WebSocket", SEND + " --rpc", door="ws"),
    "office": Load("Office scenario at 20 × speed", "day office --speed 20 --warmup 2s --duration 6s"),
    "sync": Load(
        "`/conversation/sync`, 200 conversations, 16 concurrent", "requests sync -n 16 --warmup 1s --duration 4s"
    ),
    "history": Load(
        "`/channel/messagesync`, 50 messages, 32 concurrent", "requests history -n 32 --warmup 1s --duration 4s"
    ),
    "commands": Load("`/message/sync`, 50 messages, 32 concurrent", "requests commands -n 32 --warmup 1s --duration 4s"),
    "storm": Load("1,000 clients reconnect, 5 missed messages each", "storm -n 1000"),
    "streams": Load("20 concurrent streams", "streams -n 20 --every 20ms --duration 5s"),
    "three": Load("Three nodes, 200 × 4", "send -n 200 -k 4 --warmup 3s --duration 6s", node_count=3),
    "three-one": Load("Three nodes, 1 × 1", "send -n 1 -k 1 --warmup 2s --duration 5s", node_count=3),
    "three-200": Load(
        "Three nodes, 200 sends/s from 100 connections",
        "send -n 100 --rate 200 --arrivals poisson --warmup 2s --duration 8s",
        node_count=3,
    ),
    "three-far": Load(
        "Three nodes, 10 ms round trip, 3,000 sends/s",
        "send -n 200 --rate 3000 --warmup 2s --duration 5s",
        node_count=3,
        round_trip_ms=10,
    ),
    "three-far-1000": Load(
        "Three nodes, 10 ms round trip, 1,000 sends/s",
        "send -n 200 --rate 1000 --warmup 2s --duration 5s",
        node_count=3,
        round_trip_ms=10,
    ),
}
# The loads that other kinds of server can run.
PEER_LOADS = {
    "nats": ("group32", "group1"),
    "centrifugo": ("group32", "group1"),
    "jetstream": tuple(name for name, load in LOADS.items() if load.node_count == 3),
}


def read(report: dict[str, Any]) -> dict[str, Any]:
    """CPU time for each operation, µs, of the server and of the generator; operations per second; latencies, ms."""
    unit = report.get("unit", "connect")
    key = "cpu_us_per_connect" if unit == "connect" else "cpu_us_per_unit"
    rates = {"delivery": "delivered_per_s", "send": "acked_per_s", "event": "events_per_s", "request": "per_s"}
    rate = report[rates[unit]] if unit in rates else report["connect"]["per_s"]
    # In a group it is the members who wait.
    names = ("recv",) if unit == "delivery" else ("latency", "sendack", "event", "synced", "connack")
    latency = next(report[name] for name in names if name in report)
    return {
        "unit": unit,
        "server_us": round(sum(process[key] for process in report["processes"]), 2),
        "generator_us": round(report["generator"][key], 2),
        "per_s": round(rate, 1),
        "p50_ms": round(latency["p50_us"] / 1e3, 3),
        "p99_ms": round(latency["p99_us"] / 1e3, 3),
        "failures": report["failures"],
        **{f"generator_{key}": value for key, value in report["generator"].items() if key in ("late_p50_us", "late_p99_us", "is_limit")},
    }


def measure(bench: str, server: Server, load: Load, is_peer: bool, settle: float) -> dict[str, Any]:
    """A peer that does not come up loses its round, and the table says so."""
    try:
        with launch.serving(load.prepare(server), launch.CPUS[: load.cpu_count], settle=settle, graceful=not is_peer) as running:
            failures = preload(bench, running, load)
            figures = {"failures": failures} if failures else put_on(bench, running, load.words)
        if not is_peer:
            figures["failures"] += [f"a node exited with status {node.returncode}" for node in running.processes if node.returncode]
        return figures
    except launch.NotServing as error:
        if not is_peer:
            raise
        print(error, file=sys.stderr)
        return {"failures": ["in a round it did not come up"]}


def preload(bench: str, running: Running, load: Load, cpus: Sequence[int] = ()) -> list[str]:
    """Returns the failures, after which a measurement would include creating the chats."""
    if not load.preload:
        return []
    figures = put_on(bench, running, f"{load.words} --warmup 0s --duration 2m --messages {load.preload} --unordered --prove 0", cpus)
    return [f"preload: {failure}" for failure in figures["failures"]]


def put_on(
    bench: str, running: Running, load: str, cpus: Sequence[int] = (), extract: Callable[[dict[str, Any]], dict[str, Any]] = read
) -> dict[str, Any]:
    """Runs a load, by default on the second CPU."""
    start, pids, relay = running.start, running.pids, running.relay
    with tempfile.NamedTemporaryFile() as report:
        words = launch.pinned(cpus or launch.CPUS[:2][-1:], [bench, "bench", *shlex.split(load), *start.words])
        words += [*(f"--pid={pid}" for pid in pids), "--json", report.name]
        busy = machine.Busy([*pids, relay.pid] if relay else pids)
        network: dict[str, float] = {}
        with relay.measuring(network) if relay else contextlib.nullcontext():
            done = subprocess.run(words, capture_output=True, text=True, check=False)
        others = busy.others()
        # Whoever loses or doubles messages is told so, and measured all the same.
        if done.returncode:
            print(f"{start.command[0]}, {load}:\n{done.stdout}{done.stderr}", file=sys.stderr)
        text = pathlib.Path(report.name).read_text()
        figures = extract(json.loads(text)) if text else {"failures": [done.stderr.strip().rpartition("\n")[2]]}
        return {**figures, **network, "others_cores": others}


def read_server(words: list[str]) -> Server:
    kind, colon, program = words[0].partition(":")
    if not colon:
        kind, program = "im", words[0]
    if kind not in launch.KINDS:
        sys.exit(f"unknown server kind {kind}; expected one of {', '.join(launch.KINDS)}")
    return Server([found(program), *words[1:]], kind)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("servers", nargs="+", metavar="NAME=COMMAND")
    parser.add_argument("--load", action="append", choices=LOADS, help="only these; each may be given")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, help="measured time of each run (default: depends on the load)")
    parser.add_argument("--settle", type=float, default=launch.SETTLE_TIME, help="seconds to wait per node after startup")
    parser.add_argument("--bench", help="whose `bench` puts the load on; the first server's when left out")
    options = parser.parse_args()
    named = (server.split("=", 1) for server in options.servers)
    servers = {name: read_server(shlex.split(words)) for name, words in named}
    bench = found(options.bench) if options.bench else next(iter(servers.values())).command[0]
    print(*display.head(["workload", "server", *COLUMNS.values(), "failures"]), sep="\n")
    failed: list[str] = []
    for name in options.load or LOADS:
        load = LOADS[name].lasting(options.seconds)
        runs: dict[str, list[dict[str, Any]]] = {}
        for number in range(1, options.rounds + 1):
            for place, (who, server) in enumerate(servers.items()):
                if server.kind not in PEER_LOADS or name in PEER_LOADS[server.kind]:
                    run = {"load": name, "round": number, "server": who, **measure(bench, server, load, place > 0, options.settle)}
                    print(json.dumps(run, ensure_ascii=False), file=sys.stderr, flush=True)
                    runs.setdefault(who, []).append(run)
                    if place == 0 and run["failures"]:
                        failed.append(name)
        for who, own in runs.items():
            columns = ([run[key] for run in own if key in run] for key in COLUMNS)
            failures = "; ".join(failure for run in own for failure in run["failures"])
            print(display.row([load.what, who, *(display.spread(values) if values else "–" for values in columns), failures]), flush=True)
    if failed:
        sys.exit(f"{next(iter(servers))} failed in: {', '.join(dict.fromkeys(failed))}")


if __name__ == "__main__":
    main()
