#!/usr/bin/python3
"""Measures servers in turns: a machine whose speed drifts is fair to all of them then.

    bench/turns.py --json docs/benchmarks.json --page docs/benchmarks.md Jindou=target/release/jindou \\
      "v2.2.5=wukongim --config=none.yaml --ignoreMissingConfig=true" \\
      NATS=nats:nats-server Centrifugo=centrifugo:centrifugo

Each server starts on an empty directory, a CPU of its own and free ports; `jindou bench` has the next CPU. Three nodes
share both CPUs with it. Servers of another kind, `nats:` and `centrifugo:`, only take part in fan-out. Prints tables:
medians, with their range in brackets, and how much CPU others take for what the first server does.

--json keeps what each round has shown. --page puts the tables of that file between the two comments of a page; without
a server it does only that.
"""
import argparse
import datetime
import json
import os
import pathlib
import random
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

import machine
import tables

SEND = "send -n 100 -k 10 --warmup 2s --duration 5s"


class Load(NamedTuple):
    """A load, as the tables name it, and what `jindou bench` is asked for."""

    what: str
    words: str
    # Where clients connect.
    door: str = "tcp"
    # Settings of the server.
    settings: dict[str, str] | None = None
    node_count: int = 1


LOADS = {
    "100x10": Load("Direct messages, 100 × 10", SEND),
    "1000x1": Load("Direct messages, 1,000 × 1", "send -n 1000 -k 1 --warmup 2s --duration 5s"),
    "1x1": Load(
        "Direct messages, 2 × 1",
        "send -n 2 -k 1 --warmup 1s --duration 4s",
    ),
    "day": Load(
        "1,000 sends/s from 200 connections",
        "send -n 200 --rate 1000 --arrivals poisson --warmup 2s --duration 6s",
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
}
# Loads of servers of another kind, too.
FANOUT = ("group32", "group1")
# Doors of a node, by the settings that name them.
DOORS = {
    "tcp": ("WK_ADDR", "tcp://"),
    "ws": ("WK_WSADDR", "ws://"),
    "http": ("WK_HTTPADDR", ""),
    "manager": ("WK_MANAGER_ADDR", ""),
    "demo": ("WK_DEMO_ADDR", ""),
    "cluster": ("WK_CLUSTER_ADDR", "tcp://"),
}
SETTINGS = {
    "WK_EXTERNAL_IP": "127.0.0.1",
    "WK_EXTERNAL_AUTOGETEXTERNALIP": "false",
    "WK_MODE": "release",
    "GOMAXPROCS": "1",
    "CENTRIFUGO_HTTP_SERVER_ADDRESS": "127.0.0.1",
    "CENTRIFUGO_CLIENT_INSECURE": "true",
    "CENTRIFUGO_CLIENT_ALLOWED_ORIGINS": "*",
    "CENTRIFUGO_CHANNEL_WITHOUT_NAMESPACE_ALLOW_SUBSCRIBE_FOR_CLIENT": "true",
    "CENTRIFUGO_CHANNEL_WITHOUT_NAMESPACE_ALLOW_PUBLISH_FOR_CLIENT": "true",
    "CENTRIFUGO_USAGE_STATS_DISABLED": "true",
}
START_TIME_MAX = 60
# For each node. v2.2.5 says that it is healthy, and refuses channels for another second or two; and what a new cluster does
# after its start is not to count as load.
SETTLE_TIME = 3
# Linux draws the ports of outgoing connections above these.
PORTS = range(20_000, 32_000)


class Server(NamedTuple):
    command: list[str]
    # im, nats or centrifugo.
    kind: str


def free_ports(count: int) -> list[int]:
    """Ports of this machine where nobody listens."""
    found: list[int] = []
    for port in random.sample(PORTS, len(PORTS)):
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        found.append(port)
        if len(found) == count:
            return found
    sys.exit("no port is free")


class Node(NamedTuple):
    settings: dict[str, str]
    # Where it answers once it serves.
    answers: str


class Start(NamedTuple):
    """What starts a server on free ports."""

    command: list[str]
    nodes: list[Node]
    # What tells `jindou bench` where it is.
    words: list[str]


def prepare(server: Server, load: Load) -> Start:
    free = iter(free_ports(len(DOORS) * load.node_count))
    places = [{door: f"127.0.0.1:{next(free)}" for door in DOORS} for _ in range(load.node_count)]
    here = places[0]["tcp"]
    port = here.partition(":")[2]
    if server.kind == "nats":
        return Start([*server.command, "-a", "127.0.0.1", "-p", port], [Node({}, here)], ["--target", f"nats://{here}"])
    if server.kind == "centrifugo":
        node = Node({"CENTRIFUGO_HTTP_SERVER_PORT": port}, here)
        return Start(server.command, [node], ["--target", f"centrifugo://{here}"])
    nodes = []
    for number, doors in enumerate(places, 1):
        settings = {name: scheme + doors[door] for door, (name, scheme) in DOORS.items()} | (load.settings or {})
        if len(places) > 1:
            settings |= {
                "WK_CLUSTER_NODEID": str(number),
                "WK_CLUSTER_APIURL": f"http://{doors['http']}",
                "WK_CLUSTER_SERVERADDR": doors["cluster"],
                "WK_CLUSTER_INITNODES": " ".join(f"{n}@{other['cluster']}" for n, other in enumerate(places, 1)),
            }
        nodes.append(Node(settings, f"http://{doors['http']}/health"))
    target = f"{load.door}://" + ",".join(doors[load.door] for doors in places)
    return Start(server.command, nodes, ["--target", target, "--http", f"http://{places[0]['http']}"])


def is_healthy(answers: str) -> bool:
    """Whether a server says that it serves, or listens where it says nothing."""
    try:
        if not answers.startswith("http"):
            host, port = answers.rsplit(":", 1)
            socket.create_connection((host, int(port)), timeout=START_TIME_MAX).close()
            return True
        here = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with here.open(answers, timeout=START_TIME_MAX) as answer:
            return bool(answer.status == 200)
    except OSError:
        return False


class NotServing(SystemExit):
    """A server has not come up."""


@contextmanager
def serving(start: Start) -> Iterator[list[int]]:
    """A server on empty directories; the processes of its nodes."""
    program = start.command[0]
    command = ["taskset", "-c", "0" if len(start.nodes) == 1 else "0,1", *start.command]
    processes: list[subprocess.Popen[bytes]] = []
    with tempfile.TemporaryDirectory() as folder, pathlib.Path(folder, "log").open("ab") as log:
        try:
            for number, node in enumerate(start.nodes):
                env = {**os.environ, **SETTINGS, **node.settings, "WK_ROOTDIR": f"{folder}/{number}"}
                processes.append(subprocess.Popen(command, env=env, cwd=folder, stdout=log, stderr=log))
            until = time.monotonic() + START_TIME_MAX
            while not all(is_healthy(node.answers) for node in start.nodes):
                if has_one_ended(processes) or time.monotonic() > until:
                    told = pathlib.Path(log.name).read_text(errors="replace")[-2000:]
                    raise NotServing(f"{program} does not serve:\n{told}")
                time.sleep(0.1)
            time.sleep(SETTLE_TIME * len(start.nodes))
            if has_one_ended(processes):
                raise NotServing(f"{program} has ended")
            yield [process.pid for process in processes]
        finally:
            for process in processes:
                process.terminate()
            for process in processes:
                process.wait()


def has_one_ended(processes: list[subprocess.Popen[bytes]]) -> bool:
    return any(process.poll() is not None for process in processes)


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
    }


def measure(bench: str, server: Server, load: Load, is_peer: bool) -> dict[str, Any]:
    """A peer that does not come up loses its round, and the table says so."""
    start = prepare(server, load)
    try:
        with serving(start) as pids:
            return put_on(bench, start, pids, load.words)
    except NotServing as error:
        if not is_peer:
            raise
        print(error, file=sys.stderr)
        return {"failures": ["in a round it did not come up"]}


def put_on(bench: str, start: Start, pids: list[int], load: str) -> dict[str, Any]:
    """Puts a load on a server that serves."""
    with tempfile.NamedTemporaryFile() as report:
        words = ["taskset", "-c", "1", bench, "bench", *shlex.split(load), *start.words]
        words += ["--pin", "1", *(f"--pid={pid}" for pid in pids), "--json", report.name]
        busy = machine.Busy(pids)
        done = subprocess.run(words, capture_output=True, text=True, check=False)
        others = busy.others()
        # Whoever loses or doubles messages is told so, and measured all the same.
        if done.returncode:
            print(f"{start.command[0]}, {load}:\n{done.stdout}{done.stderr}", file=sys.stderr)
        text = pathlib.Path(report.name).read_text()
        figures = read(json.loads(text)) if text else {"failures": [done.stderr.strip().rpartition("\n")[2]]}
        return {**figures, "others_cores": others}


def read_server(words: list[str]) -> Server:
    kind, colon, program = words[0].partition(":")
    if not colon:
        kind, program = "im", words[0]
    if kind not in ("im", "nats", "centrifugo"):
        sys.exit(f"{kind}: is neither nats: nor centrifugo:")
    return Server([found(program), *words[1:]], kind)


def found(program: str) -> str:
    """Where a program is, from any folder."""
    path = shutil.which(program)
    if path is None:
        sys.exit(f"{program} is not there")
    return str(pathlib.Path(path).resolve())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("servers", nargs="*", metavar="NAME=COMMAND")
    parser.add_argument("--load", action="append", choices=LOADS, help="only these; each may be given")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--bench", help="whose `bench` puts the load on; the first server's when left out")
    parser.add_argument("--json", type=pathlib.Path, metavar="FILE", help="what was measured")
    parser.add_argument("--page", type=pathlib.Path, metavar="FILE", help="gets the tables of --json")
    options = parser.parse_args()
    if options.servers:
        data = measure_all(options)
        print(tables.write(data))
    elif options.json and options.page:
        data = json.loads(options.json.read_text())
    else:
        parser.error("name servers, or --json and --page")
    if options.page:
        options.page.write_text(tables.put(options.page.read_text(), data))


def measure_all(options: argparse.Namespace) -> dict[str, Any]:
    named = (server.split("=", 1) for server in options.servers)
    servers = {name: read_server(shlex.split(words)) for name, words in named}
    bench = found(options.bench) if options.bench else next(iter(servers.values())).command[0]
    loads = {name: LOADS[name] for name in options.load or LOADS}
    data: dict[str, Any] = {
        "method": "bench/turns.py: servers in turns, each on an empty directory and a CPU of its own, the generator on "
        "another; µs are CPU time for each unit",
        "date": datetime.datetime.now(datetime.UTC).date().isoformat(),
        "machine": machine.describe(),
        "source": machine.source(),
        "servers": {
            name: {"kind": server.kind, "version": machine.version(server.command[0])}
            for name, server in servers.items()
        },
        "loads": {name: {"what": load.what, "words": load.words} for name, load in loads.items()},
        "runs": [],
    }
    # Loads that are not measured now stay as they were.
    if options.json and options.json.exists():
        before = json.loads(options.json.read_text())
        known = {**before["loads"], **data["loads"]}
        data["loads"] = {name: known[name] for name in (*LOADS, *known) if name in known}
        data["runs"] = [run for run in before["runs"] if run["load"] not in loads]
    for name, load in loads.items():
        for number in range(1, options.rounds + 1):
            for place, (who, server) in enumerate(servers.items()):
                if server.kind != "im" and name not in FANOUT:
                    continue
                run = {"load": name, "round": number, "server": who, **measure(bench, server, load, place > 0)}
                print(json.dumps(run, ensure_ascii=False), file=sys.stderr, flush=True)
                data["runs"].append(run)
                # A run of hours that is broken off keeps what it has.
                if options.json:
                    options.json.write_text(json.dumps(data, ensure_ascii=False, indent=1) + "\n")
    return data


if __name__ == "__main__":
    main()
