#!/usr/bin/env python3
"""Measures one build, and writes docs/benchmarks.md with its data and chart.

    bench/page.py target/release/jindou --fresh --wukongim2 PATH --wukongim3 PATH --nats PATH --centrifugo PATH

Takes about an hour with all peers, on an otherwise idle machine. The faults section needs root. Every run is saved, and
without --fresh the command continues where it stopped. The exit status is 1 if a run of Jindou failed or a server did not start.

The sections shards, reads, features, streams, apps, fanout and nodes record their own build and machine, so --section with --repeat
can update them alone.

This script only starts servers and `jindou bench`, and `cargo xtask page` computes the page. The text and the tables' rows are in
bench/benchmarks.md.in.
"""
import argparse
import concurrent.futures
import contextlib
import datetime
import functools
import hashlib
import http.client
import itertools
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import backpressure
import launch
import machine
import members
import shard_cost
import turns
from launch import Running

Json = dict[str, Any]
HERE = pathlib.Path(__file__).resolve().parent
CPUS = launch.CPUS[:2]
# Seconds between a server's readiness and its first load.
SETTLE_TIME = 2
# v2.2.5 forms a cluster within seconds, or never.
V2_START_TIMEOUT = 15
TRIES = 3
# Seconds between attempts to preload. WuKongIM reports ready before it accepts every channel.
RETRY_DELAY = 1
# Seconds from the start of the generator to a signal, so that the warm-up has ended.
SIGNAL_DELAY = 2
SIGNALS = {"kill": signal.SIGKILL, "stop": signal.SIGTERM, "pause": signal.SIGSTOP}
SHARD_COUNTS = (1, 4, 16)
# The saturated group is last, because it leaves v2.2.5 with a backlog.
SHARD_LOADS = ("wss-group", "wss-send", "wss-group-saturated")
# Seconds over which idle CPU time is measured.
IDLE_TIME = 1
# Seconds for the preload's connections to close. The first measured message also has to follow the start by 5 s, when multicasts begin.
IDLE_DELAY = 0.4
# The fewest messages in a complete response.
READ_SIZES = {"reads-sync": 200, "reads-sync-again": 200, "reads-history": 2, "reads-hall": 20}
# Each group gets a fresh cluster, because writes leave v2.2.5 with a backlog.
FEATURES = (
    ("http-history", "http-history-large", "http-commands", "http-commands-large", "http-list", "http-list-large"),
    ("storm", "http-send", "http-first"),
)
# The operations of members.py, and the size of its group.
CHANGES = ("message", "reaction", "pin", "edit", "recall", "read")
MEMBER_COUNT = 1000
# By default, v2.2.5 writes only one small batch of new conversations per minute.
V2_FILL_SETTINGS = {"WK_CONVERSATION_SYNCINTERVAL": "1s", "WK_CONVERSATION_SYNCONCE": "400"}
# The figures of a run: where a report can have each, and a divisor.
FIGURES = {
    "rate": (["settings.rate"], 1),
    "per_s": (["acked_per_s", "events_per_s", "per_s"], 1),
    "p50_ms": (["sendack.p50_us", "latency.p50_us", "http.p50_us", "synced.p50_us"], 1e3),
    "p99_ms": (["sendack.p99_us", "latency.p99_us", "http.p99_us", "synced.p99_us"], 1e3),
    "max_ms": (["sendack.max_us"], 1e3),
    "recv_p50_ms": (["recv.p50_us", "event.p50_us"], 1e3),
    "recv_p99_ms": (["recv.p99_us", "event.p99_us"], 1e3),
    "cpu_us": (["processes.cpu_us_per_unit", "server.cpu_us_per_unit"], 1),
    "disk_bytes": (["disk.written_per_unit"], 1),
    **{f"{call}_p99_ms": ([f"calls.{call}.p99_us"], 1e3) for call in ("history", "conversations", "receipts", "reactions", "edits", "syncs")},
    "memory_mb": (["processes.resident", "server.resident", "processes.resident_end"], 1e6),
    "idle_percent": (["processes.idle_cores"], 0.01),
    "connects_per_s": (["connect.per_s"], 1),
    "connection_kb": (["processes.bytes_per_connection_end"], 1e3),
    "link_frames": (["work.link_frames_per_unit"], 1),
    "turns": (["work.turns_per_unit"], 1),
    "allocations": (["work.allocations_per_unit"], 1),
    "peak_per_s": (["peak_per_s"], 1),
    "goodput_percent": (["goodput_percent"], 1),
    "unrelated_p99_ms": (["unrelated.during.latency.p99_us"], 1e3),
    "skipped": (["check.skipped"], 1),
    "response_kb": (["bytes_per_answer"], 1e3),
    "responses": (["answered"], 1),
    "users": (["created.users"], 1),
    "chats": (["created.direct_chats"], 1),
    "messages": (["created.messages"], 1),
}


class Server(NamedTuple):
    """A column of the page."""

    name: str
    # "subject" for the measured build, "build" for another Jindou, or "peer".
    role: str
    command: list[str]
    kind: str = "im"
    shards: int = 1
    driver: str = "auto"
    # A peer's GOMAXPROCS. With one, it uses the least CPU.
    go_threads: int = 1
    # Between nodes.
    round_trip_ms: float = 0
    transport: str = "tcp"
    has_client_api: bool = False
    # 0 for the default.
    replica_count: int = 0

    @property
    def digest(self) -> str:
        with open(self.command[0], "rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()

    @property
    def is_wukongim(self) -> bool:
        return self.role == "peer" and self.kind in ("im", "wukongim3")

    def prepare(self, node_count: int) -> launch.Start:
        settings = {"WK_SHARDS": str(self.shards), "WK_PINNING": "never", "WK_DRIVER": self.driver}
        if self.replica_count:
            settings["WK_CLUSTER_SLOTREPLICACOUNT"] = str(self.replica_count)
        if self.role == "peer":
            settings = {"GOMAXPROCS": str(self.go_threads)}
        server = launch.Server(self.command, self.kind)
        return launch.prepare(server, node_count, settings, self.transport, self.round_trip_ms, has_client_api=self.has_client_api)


Fleet = list[tuple[Server, Running]]


def workloads(is_quick: bool, users: int) -> dict[str, str]:
    """The arguments of `jindou bench`."""

    def lasting(seconds: float, warmup: float = 1) -> str:
        return "--warmup 0.2s --duration 0.5s" if is_quick else f"--warmup {warmup}s --duration {seconds}s"

    def size(count: int) -> int:
        return count // 10 if is_quick else count

    steady, saturated = "send -n 200 --rate 1000 --arrivals poisson", "send -n 200 -k 4"
    many_chats = f"send -n {size(400)} --partners 10"
    population = f"--users {users} --token bench"
    reads = f"{population} --once --duration 2s --before 0.2s --after 1s --normal 1s"
    # v2.2.5 slows down with every active chat, until its writes time out.
    shared = f"--users {size(3000)} --token bench"
    shared_reads = f"{shared} --duration 1s --unrelated-pairs 1 --unrelated-rate 2 --before 0.1s --after 0.1s --normal 2s"
    wss = {
        "wss-group": f"{shard_cost.LOADS['group']} {lasting(2)}",
        "wss-send": f"send -n 200 -k 1 {lasting(1, 0.5)}",
        "wss-group-saturated": f"{shard_cost.LOADS['group-saturated']} {lasting(1.5, 0.5)}",
    }
    requests = lasting(1.5, 0.5)
    return {
        "capacity": f"{many_chats} -k 1 --arrivals poisson {lasting(3)}",
        "steady": f"{steady} {lasting(4)}",
        "saturated": f"{saturated} {lasting(3)}",
        "serial": f"send -n 1 -k 1 {lasting(4)}",
        "light": f"send -n 200 --rate 200 --arrivals poisson {lasting(4)}",
        "heavy": f"send -n 200 --rate {size(5000)} --arrivals poisson {lasting(4)}",
        "connect": f"idle -n {size(6000)} --dials 64 --hold 1s",
        "chats": f"send -n {size(1000)} --partners {size(200)}",
        "quiet": f"idle -n 1 --hold {size(30)}s",
        # Long, because the scrape of the counters takes tens of thousands of allocations.
        "counts": f"send -n 64 --rate 400 {lasting(30)}",
        "idle": f"idle -n {size(10_000)} --hold 2s",
        "group": f"fanout -g {size(1000)} --rate 10 --arrivals poisson {lasting(4, 3)}",
        "partners": f"send -n {size(2000)} -k 1 --partners 10 {lasting(4)}",
        # The warm-up outlasts the filling of the socket buffers, and each phase includes a memtable flush.
        "overload": f"overload --factor 2 {lasting(10, 5)} --before 1s --after 6s",
        **{f"{load}-{count}": f"{wss[load]} --size 200" for load in SHARD_LOADS for count in SHARD_COUNTS},
        "stall": f"{steady} {lasting(4)}",
        **dict.fromkeys(SIGNALS, f"{steady} --warmup 1s --duration 4s"),
        "distance": f"{steady} {lasting(4)}",
        "populate": f"populate {population}",
        "sync": f"reads sync -n 4 {reads}",
        "history": f"reads history -n 16 {reads}",
        "store-steady": f"{many_chats} -k 1 --rate 1000 --arrivals poisson {lasting(3)}",
        "store-saturated": f"{many_chats} -k 1 {lasting(3)}",
        "reads-populate": f"populate -n 16 {shared}",
        "reads-sync": f"reads sync -n 4 --once {shared_reads}",
        "reads-sync-again": f"reads sync -n 4 {shared_reads}",
        "reads-history": f"reads history -n 16 --once {shared_reads}",
        "reads-hall": f"reads hall -n 16 {shared_reads}",
        "room": f"room --viewers {size(10_000)} --rate 20 --duration {1 if is_quick else 4}s --before 0.2s --after 1s "
        "--unrelated-pairs 1 --unrelated-rate 2 --normal 2s",
        "http-send": f"requests send -n 48 {lasting(1.5)}",
        "http-first": f"requests first -n 48 {requests}",
        "http-history": f"requests history -n 6 {requests}",
        "http-history-large": f"requests history -n 6 --size 4000 {requests}",
        "http-list": f"requests sync -n 6 --channels 10 {requests}",
        "http-list-large": f"requests sync -n 6 --channels {size(200)} {requests}",
        "http-commands": f"requests commands -n 6 {requests}",
        "http-commands-large": f"requests commands -n 6 --size 4000 {requests}",
        "storm": f"storm -n {size(500)}",
        # The durations fit one stream per writer. At one delta per ms, each waits only for the previous response.
        "stream": f"streams -n 50 --deltas {size(100)} --every 33ms --duration {33 * size(100) + 150}ms",
        "stream-saturated": f"streams -n {size(200)} --deltas 100 --every 1ms --duration 110ms",
        **{f"change-{name}": f"members.py --members {size(MEMBER_COUNT)} --nodes 3" for name in CHANGES},
        "day": f"day office --users {size(300)} --speed 20 {lasting(8, 12)}",
        "fanout-1": f"fanout -g {size(1000)} -k 1 {lasting(3)}",
        "fanout-32": f"fanout -g {size(1000)} -k 32 {lasting(3)}",
        "fanout-room": f"room --viewers {size(3000)} --rate 20 --duration {1 if is_quick else 3}s --before 0.2s --after 0.5s "
        "--unrelated-pairs 1 --unrelated-rate 2 --normal 2s",
        # With 100 connections per node, and in the first 200 sends/s per node.
        "nodes": f"send --arrivals poisson {lasting(3)}",
        "nodes-saturated": f"send -k 4 {lasting(2)}",
    }


def lookup(value: Any, path: list[str]) -> float | None:
    """Sums over a list, such as that of the nodes' processes."""
    if isinstance(value, list):
        parts = [part for item in value if (part := lookup(item, path)) is not None]
        return sum(parts) if parts and len(parts) == len(value) else None
    if value is None or not path:
        return None if value is None else float(value)
    return lookup(value.get(path[0]), path[1:])


def read_figures(report: Json) -> Json:
    figures: Json = {}
    for name, (paths, divisor) in FIGURES.items():
        if found := [value for path in paths if (value := lookup(report, path.split("."))) is not None]:
            figures[name] = round(found[0] / divisor, 3)
    if "refused" in (check := report.get("check", {})):
        unsuccessful = (check[key] for key in ("unknown", "unanswered", "not_offered", "undelivered"))
        figures["failed"] = sum(check["refused"].values()) + sum(unsuccessful)
        figures["slower_p99_ms"] = max(figures["p99_ms"], figures["recv_p99_ms"])
        figures["generator_is_limit"] = report["generator"]["is_limit"]
    if figures.get("responses") and "messages" in report:
        figures["response_messages"] = round(report["messages"] / figures["responses"], 3)
    return figures | {"failures": report["failures"]}


def read_net_figures(idle: float, report: Json) -> Json:
    """Per send, or per delivery in a group, with `idle` cores subtracted."""
    figures = read_figures(report) | {"idle_percent": round(100 * idle, 1)}
    if not report["delivered_per_s" if report["unit"] == "delivery" else "acked_per_s"]:
        return {"failures": [*report["failures"], "nothing completed in the measured time"]}
    own = turns.read(report)
    # A latency of zero has no samples: the server was still delivering the messages of the warm-up.
    figures = {name: value for name, value in figures.items() if value or not name.endswith("_ms")}
    return figures | {"per_s": own["per_s"], "net_cpu_us": shard_cost.net_cpu_us(own, idle)}


class Results:
    """benchmarks.json. It accepts only runs of the binaries, the machine and the arguments that it was started with.
    Each section in STANDALONE has its own record of those."""

    def __init__(self, path: pathlib.Path, header: Json, is_fresh: bool) -> None:
        self.path, self.header = path, header
        standalone = {workload for name in STANDALONE for workload in SECTIONS[name]}
        self.common = header | {"workloads": {name: words for name, words in header["workloads"].items() if name not in standalone}}
        empty: Json = self.common | {"sections": {}, "servers": [], "runs": []}
        self.data: Json = json.loads(path.read_text()) if path.exists() and not is_fresh else empty

    def open_common(self, servers: list[Server]) -> None:
        for key in ("hardware", "rounds", "search", "workloads"):
            self.require(key, self.data.get(key), self.common[key])
        for server in servers:
            self.add_server(server)

    def open_standalone(self, name: str, servers: list[Server]) -> None:
        record = {
            "hardware": self.header["hardware"],
            "sha256": {server.name: server.digest for server in servers},
            "workloads": {workload: self.header["workloads"][workload] for workload in SECTIONS[name]},
        }
        if not any(run["workload"] in SECTIONS[name] for run in self.data["runs"]):
            versions = ", ".join(f"{server.name} ({machine.version(server.command[0])})" for server in servers)
            text = "Measured on {date}: {0}, Cargo profile `{profile}`; {machine}."
            self.data["about"][name] = text.format(versions, **self.header["about"])
            self.data["sections"][name] = record
        elif self.data["sections"][name] != record:
            sys.exit(f"section {name} was measured with other binaries, hardware or arguments; use --section {name} --repeat to discard it")

    def add_columns(self, servers: list[Server]) -> None:
        """For a standalone section, whose record identifies the binaries."""
        self.data["servers"] += [column for server in servers if (column := {"name": server.name, "role": server.role}) not in self.data["servers"]]

    def require(self, what: str, stored: object, current: object) -> None:
        if stored != current:
            sys.exit(f"{self.path} was measured with different {what}; use --fresh to discard it")

    def binaries(self) -> list[Json]:
        return [known for known in self.data["servers"] if "sha256" in known]

    def add_server(self, server: Server) -> None:
        digest = server.digest
        for known in self.binaries():
            if known["name"] == server.name or known["role"] == server.role == "subject":
                self.require(f"binaries of {server.name}", known["sha256"], digest)
        if all(known["name"] != server.name for known in self.data["servers"]):
            version = machine.version(server.command[0])
            self.data["servers"].append({"name": server.name, "role": server.role, "version": version, "sha256": digest})
        programs = {known["sha256"]: f"{known['name']} ({known['version']})" for known in reversed(self.binaries())}
        self.data["about"]["versions"] = ", ".join(reversed(programs.values()))

    def has(self, workload: str, server: Server, number: int) -> bool:
        return any((run["workload"], run["server"], run["round"]) == (workload, server.name, number) for run in self.data["runs"])

    def discard(self, matches: Callable[[Json], bool]) -> None:
        self.data["runs"] = [run for run in self.data["runs"] if not matches(run)]

    def add(self, workload: str, server: Server, number: int, figures: Json) -> None:
        key = {"workload": workload, "server": server.name, "round": number}
        self.discard(lambda run: key.items() <= run.items())
        self.data["runs"].append(key | figures)
        print(time.strftime("%X"), json.dumps(key | figures), file=sys.stderr, flush=True)
        self.save()

    def save(self) -> None:
        """Atomically, with one line per run."""
        runs = ",\n  ".join(map(json.dumps, self.data["runs"]))
        text = json.dumps(self.data | {"runs": None}, indent=1).replace('"runs": null', f'"runs": [\n  {runs}\n ]')
        self.path.with_suffix(".tmp").write_text(text + "\n")
        self.path.with_suffix(".tmp").replace(self.path)


def metrics_urls(running: Running) -> str:
    return ",".join(f"http://{node.settings['WK_MANAGER_ADDR']}/metrics" for node in running.start.nodes)


def on_all_nodes(running: Running) -> Running:
    """Spreads the generator's HTTP requests over the nodes."""
    words = list(running.start.words)
    words[words.index("--http") + 1] = "http://" + ",".join(node.settings["WK_HTTPADDR"] for node in running.start.nodes)
    return running._replace(start=running.start._replace(words=words))


@contextlib.contextmanager
def paused(fleet: Fleet) -> Iterator[None]:
    """Stops single nodes of WuKongIM, which use much CPU while idle."""
    processes = [process for server, running in fleet if server.is_wukongim for process in running.processes]
    for process in processes:
        process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for process in processes:
            process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def signalled(running: Running, number: signal.Signals, times: Json) -> Iterator[None]:
    """Signals the last node during the block, and then resumes or restarts it. Records the seconds to exit and to be ready."""
    node, process = running.start.nodes[-1], running.processes[-1]

    def interrupt() -> None:
        time.sleep(SIGNAL_DELAY)
        began = time.monotonic()
        process.send_signal(number)
        if number != signal.SIGSTOP:
            # This does not reap the process, whose CPU time is read later.
            os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
            times["exit_s"] = round(time.monotonic() - began, 2)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        interrupted = pool.submit(interrupt)
        try:
            yield
        finally:
            if concurrent.futures.wait([interrupted], launch.START_TIME_MAX).not_done:
                process.kill()
        interrupted.result()
    if process.poll() != 0 and number == signal.SIGTERM:
        raise launch.NotServing(f"the node did not exit cleanly after SIGTERM; status: {process.returncode}")
    began = time.monotonic()
    with contextlib.ExitStack() as stack:
        if number == signal.SIGSTOP:
            process.send_signal(signal.SIGCONT)
            if not launch.wait_ready([node], [process], 0):
                raise launch.NotServing("the resumed node did not become ready")
        else:
            node.settings["WK_ROOTDIR"] = str(running.folders[-1])
            stack.enter_context(launch.serving(running.start._replace(nodes=[node]), CPUS, settle=0))
        times["ready_s"] = round(time.monotonic() - began, 2)


class Sections:
    """Each method in SECTIONS measures what the results lack."""

    def __init__(self, results: Results, servers: list[Server], bench: str, stores: pathlib.Path) -> None:
        self.results, self.bench, self.stores = results, bench, stores
        # These store nothing, and run only the fan-out.
        self.brokers = [server for server in servers if server.kind in ("nats", "centrifugo")]
        self.servers = [server for server in servers if server not in self.brokers]
        self.jindou = servers[0]
        self.v2 = [server for server in servers if server.is_wukongim and server.kind == "im"]
        self.rounds: Json = results.header["rounds"]
        self.workloads: dict[str, str] = results.header["workloads"]

    def run(
        self, workload: str, server: Server, running: Running, extra: str = "", cpus: Sequence[int] = (), read: Callable[[Json], Json] = read_figures
    ) -> Json:
        words = f"{self.workloads[workload]} {extra}"
        if server.is_wukongim and workload not in SECTIONS["reads"] + SECTIONS["features"] + SECTIONS["streams"]:
            # Only Jindou is checked for order and history.
            words += " --unordered --prove 0"
        return turns.put_on(self.bench, running, words, cpus, read)

    def preload(self, words: str, server: Server, running: Running) -> None:
        """Creates a load's chats, which costs more than a send. A new cluster may reject the first attempt."""
        senders, partners = (int(match[1]) if (match := re.search(f" {flag} (\\d+)", words)) else 1 for flag in ("-n", "--partners"))
        words = f"send -n {senders} --partners {partners} -k 1 --messages {senders * partners} --warmup 0s --duration 2m --unordered --prove 0"
        for _ in range(TRIES):
            figures = turns.put_on(self.bench, running, words, CPUS, read_figures)
            if figures.get("failed") == 0 and not figures["failures"]:
                return
            print(f"preloading {server.name}: {figures}", file=sys.stderr)
            time.sleep(RETRY_DELAY)
        raise launch.NotServing(f"{server.name} did not create the chats")

    def start(self, stack: contextlib.ExitStack, server: Server, node_count: int, workload: str) -> Running:
        """v2.2.5 sometimes fails to form a cluster, so peers have several tries."""
        tries = TRIES if server.role == "peer" else 1
        timeout = V2_START_TIMEOUT if server.is_wukongim and server.kind == "im" else launch.START_TIME_MAX
        while True:
            try:
                with contextlib.ExitStack() as attempt:
                    serving = launch.serving(server.prepare(node_count), settle=SETTLE_TIME / node_count, timeout=timeout)
                    running = attempt.enter_context(serving)
                    if workload:
                        self.preload(self.workloads[workload], server, running)
                    stack.push(attempt.pop_all())
                    return running
            except launch.NotServing as error:
                if not (tries := tries - 1):
                    raise
                print(error, file=sys.stderr)

    @contextlib.contextmanager
    def started(self, servers: Sequence[Server], node_count: int, workload: str = "") -> Iterator[Fleet]:
        """Fresh servers, with the chats of `workload`."""
        fleet: Fleet = []
        with contextlib.ExitStack() as stack:
            for server in servers:
                fleet.append((server, self.start(stack, server, node_count, workload)))
            yield fleet

    def round_count(self, workload: str) -> int:
        return int(self.rounds[workload if workload in self.rounds else "default"])

    def missing(self, workload: str, servers: Sequence[Server]) -> list[int]:
        """An incomplete round is repeated by all servers, so that it remains interleaved."""
        numbers = range(1, self.round_count(workload) + 1)
        return [number for number in numbers if not all(self.results.has(workload, server, number) for server in servers)]

    def interleave(self, workload: str, fleet: Fleet) -> None:
        for number in self.missing(workload, [server for server, _ in fleet]):
            for server, running in fleet:
                with paused([other for other in fleet if other[0] is not server]):
                    self.results.add(workload, server, number, self.run(workload, server, running))

    def capacity(self) -> None:
        """One cluster at a time, because each needs thousands of chats. Latency decides, so peers keep Go's default threads."""

        def next_rate(server: Server) -> str:
            return xtask_page("next-rate", self.results.path.parent.resolve(), server.name)

        for server in self.servers:
            while server.role != "build" and next_rate(server):
                with self.started([server._replace(go_threads=len(CPUS))], 3, "capacity") as fleet:
                    while rate := next_rate(server):
                        number = 1 + sum((run["workload"], run["server"]) == ("capacity", server.name) for run in self.results.data["runs"])
                        figures = self.run("capacity", *fleet[0], f"--rate {rate} --seed {number}")
                        self.results.add("capacity", server, number, figures | {"rate": float(rate)})
                        if figures.get("failed") != 0:
                            # The backlog of this run must not fail the next one.
                            break

    def cluster(self) -> None:
        """One cluster at a time: WuKongIM uses much CPU while idle, and a pause could disturb its replication."""
        plan = {"subject": ["steady", "saturated", "counts"], "build": ["steady"], "peer": ["steady", "saturated"]}
        missing = {number for server in self.servers for workload in plan[server.role] for number in self.missing(workload, [server])}
        for number in sorted(missing):
            for server in self.servers:
                with self.started([server], 3, "steady") as [(_, running)]:
                    for workload in (name for name in plan[server.role] if number <= self.round_count(name)):
                        extra = f"--metrics {metrics_urls(running)}" if workload == "counts" else ""
                        self.results.add(workload, server, number, self.run(workload, server, running, extra))

    def loads(self) -> None:
        for number in self.missing("connect", [self.jindou]):
            with self.started([self.jindou], 3, "light") as fleet:
                for workload in SECTIONS["loads"]:
                    self.results.add(workload, self.jindou, number, self.run(workload, *fleet[0]))

    def quiet(self) -> None:
        for number in self.missing("quiet", [self.jindou]):
            with self.started([self.jindou], 3, "chats") as fleet:
                # The first run includes the flushes that follow the writes.
                self.run("quiet", *fleet[0])
                self.results.add("quiet", self.jindou, number, self.run("quiet", *fleet[0]))

    def single(self) -> None:
        servers = [server for server in self.servers if server is self.jindou or server.is_wukongim]
        if self.missing("group", servers):
            with self.started(servers, 1) as fleet:
                self.interleave("group", fleet)
        # v3 is left out, because creating these chats takes it about a minute.
        servers = [server for server in servers if server.kind == "im"]
        if self.missing("partners", servers):
            with self.started(servers, 1, "partners") as fleet:
                self.interleave("partners", fleet)

    def overload(self) -> None:
        for number in self.missing("overload", [self.jindou]):
            with self.started([self.jindou], 3) as fleet:
                self.results.add("overload", self.jindou, number, self.run("overload", *fleet[0], cpus=CPUS))

    def shards(self) -> None:
        """One cluster at a time, because idle shards use CPU too."""
        self.results.open_standalone("shards", [self.jindou, *self.v2])
        servers = [self.jindou._replace(name=f"Jindou, {driver}", driver=driver) for driver in ("io_uring", "epoll")]
        servers += [server._replace(name="v2.2.5") for server in self.v2]
        self.results.add_columns(servers)
        missing = sorted((number, count) for count in SHARD_COUNTS for number in self.missing(f"{SHARD_LOADS[-1]}-{count}", servers))
        for (number, count), server in itertools.product(missing, servers):
            with self.started([server._replace(shards=count, go_threads=count, transport="wss")], 3, f"wss-send-{count}") as [(_, running)]:
                time.sleep(IDLE_DELAY)
                read = functools.partial(read_net_figures, shard_cost.idle_cores(running, IDLE_TIME))
                for workload in (f"{load}-{count}" for load in SHARD_LOADS):
                    self.results.add(workload, server, number, self.run(workload, server, running, cpus=CPUS, read=read))

    def faults(self) -> None:
        """The third node has the fault, and the clients use the other two."""
        servers = [server for server in self.servers if server.role != "peer"]
        for workload in SECTIONS["faults"]:
            for number, server in itertools.product(self.missing(workload, servers), servers):
                with launch.serving(server.prepare(3), settle=SETTLE_TIME / 3, on_volumes=True) as running:
                    flag, targets, *words = running.start.words
                    healthy = running._replace(start=running.start._replace(words=[flag, targets.rpartition(",")[0], *words]))
                    self.preload(self.workloads[workload], server, healthy)
                    times: Json = {}
                    with signalled(running, SIGNALS[workload], times) if workload in SIGNALS else launch.stalling_disk(running, 2):
                        figures = self.run(workload, server, healthy)
                    self.results.add(workload, server, number, figures | times)

    def distance(self) -> None:
        servers = [server._replace(round_trip_ms=10) for server in self.servers if server is self.jindou or server.kind == "jetstream"]
        for number in self.missing("distance", servers):
            for server in servers:
                with self.started([server], 3, "distance") as fleet:
                    self.results.add("distance", server, number, self.run("distance", *fleet[0]))

    def store(self) -> None:
        """An interrupted fill cannot be resumed, so an incomplete section starts again."""
        empty, large = self.jindou._replace(name="Empty store"), self.jindou._replace(name="Large store")
        for server in (empty, large):
            self.results.add_server(server)
        if not self.missing("store-saturated", [empty, large]):
            return
        self.results.discard(lambda run: run["workload"] in SECTIONS["store"])
        with tempfile.TemporaryDirectory() as folder:

            def serving(server: Server) -> contextlib.AbstractContextManager[Running]:
                start = server.prepare(1)
                start.nodes[0].settings["WK_ROOTDIR"] = f"{folder}/{server.name.split()[0]}"
                return launch.serving(start, CPUS, settle=0, graceful=True)

            with serving(large) as running:
                self.results.add("populate", large, 1, figures := self.run("populate", large, running, cpus=CPUS))
            if figures["failures"]:
                return
            for number in self.missing("sync", [large]):
                # The restart empties the node's caches.
                with serving(large) as running:
                    for workload in ("sync", "history"):
                        self.results.add(workload, large, number, self.run(workload, large, running, cpus=CPUS))
            with serving(empty) as new, serving(large) as running:
                fleet = [(empty, new), (large, running)]
                for server, node in fleet:
                    self.preload(self.workloads["store-steady"], server, node)
                self.interleave("store-steady", fleet)
                self.interleave("store-saturated", fleet)

    def filled(self, server: Server) -> pathlib.Path:
        """Fills the server's store for the reads section, unless this binary has already done so."""
        key = hashlib.sha256((server.digest + self.workloads["reads-populate"]).encode()).hexdigest()[:12]
        store = self.stores / f"{server.role}-{key}"
        if store.exists():
            return store
        self.stores.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=self.stores) as temporary:
            folder, start = pathlib.Path(temporary, "node"), server._replace(go_threads=len(CPUS)).prepare(1)
            start.nodes[0].settings.update(V2_FILL_SETTINGS if server.is_wukongim else {}, WK_ROOTDIR=str(folder))
            direct = start.nodes[0].settings["WK_HTTPADDR"]
            proxy = backpressure.proxy(direct) if server.is_wukongim else contextlib.nullcontext(direct)
            with launch.serving(start, CPUS, graceful=True) as running, proxy as address:
                start.words[start.words.index("--http") + 1] = f"http://{address}"
                figures = self.run("reads-populate", server, running, cpus=CPUS)
                if figures["failures"]:
                    raise launch.NotServing(f"failed to fill {server.name}: {figures['failures']}")
                # `populate` leaves only half a page in the group that `reads hall` reads.
                hall = {"channel_id": "bench-hall-0", "channel_type": 2}
                with contextlib.closing(http.client.HTTPConnection(address)) as api:
                    page = backpressure.post(api, "/channel/messagesync", hall | {"login_uid": "____system", "limit": 10})[1]
                    for message in json.loads(page)["messages"]:
                        backpressure.post(api, "/message/send", hall | {key: message[key] for key in ("from_uid", "payload")})
            (folder / "populate.json").write_text(json.dumps({key: figures[key] for key in ("users", "chats", "messages", "failures")}))
            return folder.rename(store)

    def reads(self) -> None:
        """The node has one core, and the generator the other."""
        self.results.open_standalone("reads", [self.jindou, *self.v2])
        servers = [self.jindou._replace(name="Jindou, 1 shard"), *(server._replace(name="v2.2.5, GOMAXPROCS=1") for server in self.v2)]
        self.results.add_columns(servers)
        missing = self.missing("reads-hall", servers)
        stores = [(server, self.filled(server)) for server in servers if missing]
        for number, (server, store) in itertools.product(missing, stores):
            self.results.add("reads-populate", server, 1, json.loads((store / "populate.json").read_text()))
            start = server.prepare(1)
            start.nodes[0].settings["WK_ROOTDIR"] = str(store)
            with launch.serving(start, settle=SETTLE_TIME, graceful=True) as running:
                for workload, size in READ_SIZES.items():
                    figures = self.run(workload, server, running)
                    if figures.get("response_messages", 0) < size:
                        raise launch.NotServing(f"{server.name} returned incomplete responses in {workload}: {figures}")
                    self.results.add(workload, server, number, figures)

    def features(self) -> None:
        """Three nodes, with clients on WSS. One cluster at a time, as in `cluster`."""
        self.results.open_standalone("features", [self.jindou, *self.v2])
        servers = [self.jindou._replace(name="Jindou, 1 shard"), *(server._replace(name="v2.2.5, GOMAXPROCS=1") for server in self.v2)]
        self.results.add_columns(servers)
        for group in FEATURES:
            for number, server in itertools.product(self.missing(group[-1], servers), servers):
                with self.started([server._replace(transport="wss")], 3, "serial") as [(_, running)]:
                    for workload in group:
                        self.results.add(workload, server, number, self.run(workload, server, on_all_nodes(running), cpus=CPUS))

    def streams(self) -> None:
        """v2.2.5 runs only on one node, because its cluster panics under this load."""
        self.results.open_standalone("streams", [self.jindou, *self.v2])
        clusters = [
            (self.jindou._replace(name="Jindou, 1 shard"), 1),
            *((server._replace(name="v2.2.5, GOMAXPROCS=1"), 1) for server in self.v2),
            (self.jindou._replace(name="Jindou, 3 nodes"), 3),
        ]
        columns = [server for server, _ in clusters]
        self.results.add_columns(columns)
        for number, (server, count) in itertools.product(self.missing("stream-saturated", columns), clusters):
            with self.started([server._replace(transport="wss")], count, "serial") as [(_, running)]:
                for workload in SECTIONS["streams"]:
                    self.results.add(workload, server, number, self.run(workload, server, on_all_nodes(running), cpus=CPUS if count > 1 else ()))

    def apps(self) -> None:
        """Three nodes over TLS, whose users run the sync client. `day` also runs without the client API."""
        self.results.open_standalone("apps", [self.jindou])
        servers = [self.jindou._replace(name="Sync client", has_client_api=True), self.jindou._replace(name="No client API")]
        self.results.add_columns(servers)
        if self.missing(f"change-{CHANGES[-1]}", servers[:1]):
            member_count = int(self.workloads["change-read"].split()[2])
            for name, rounds in members.measure(self.jindou.command[0], member_count, 3, 1, self.round_count("day")).items():
                for number, figures in enumerate(rounds, 1):
                    self.results.add(f"change-{name}", servers[0], number, {key: round(value, 2) for key, value in figures.items()} | {"failures": []})
        for number, server in itertools.product(self.missing("day", servers), servers):
            with self.started([server._replace(transport="wss")], 3) as [(_, running)]:
                self.results.add("day", server, number, self.run("day", server, on_all_nodes(running), cpus=CPUS))

    def fanout(self) -> None:
        """The node has one core, and the generator the other."""
        self.results.open_standalone("fanout", [self.jindou, *self.brokers])
        servers = [self.jindou._replace(name="Jindou, 1 shard"), *self.brokers]
        self.results.add_columns(servers)
        for workload in SECTIONS["fanout"]:
            if self.missing(workload, servers):
                with self.started(servers, 1) as fleet:
                    self.interleave(workload, fleet)

    def nodes(self) -> None:
        """The same load per node on clusters of two sizes."""
        self.results.open_standalone("nodes", [self.jindou])
        clusters = [
            (self.jindou._replace(name=f"{count} nodes, {replicas} replicas", replica_count=replicas), count)
            for count, replicas in ((3, 3), (6, 3), (6, 5))
        ]
        columns = [server for server, _ in clusters]
        self.results.add_columns(columns)
        for number, (server, count) in itertools.product(self.missing("nodes-saturated", columns), clusters):
            with self.started([server], count) as [(_, running)]:
                users = f"-n {100 * count}"
                self.preload(f"send {users}", server, running)
                read = functools.partial(read_net_figures, shard_cost.idle_cores(running, IDLE_TIME))
                for workload, extra in (("nodes", f"{users} --rate {200 * count}"), ("nodes-saturated", users)):
                    self.results.add(workload, server, number, self.run(workload, server, running, extra, CPUS, read))

    def connections(self) -> None:
        for workload, transport in (("idle", "tcp"), ("room", "ws")):
            for number in self.missing(workload, [self.jindou]):
                with launch.serving(self.jindou._replace(transport=transport).prepare(1), settle=0) as running:
                    self.results.add(workload, self.jindou, number, self.run(workload, self.jindou, running))


# The workloads of each section.
SECTIONS = {
    "capacity": ["capacity"],
    "cluster": ["steady", "saturated", "counts"],
    "loads": ["serial", "light", "heavy", "connect"],
    "quiet": ["quiet"],
    "single": ["group", "partners"],
    "overload": ["overload"],
    "shards": [f"{load}-{count}" for load in SHARD_LOADS for count in SHARD_COUNTS],
    "faults": ["stall", *SIGNALS],
    "distance": ["distance"],
    "store": ["populate", "sync", "history", "store-steady", "store-saturated"],
    "reads": ["reads-populate", *READ_SIZES],
    "connections": ["idle", "room"],
    "features": [*itertools.chain(*FEATURES)],
    "streams": ["stream", "stream-saturated"],
    "apps": [*(f"change-{name}" for name in CHANGES), "day"],
    "fanout": ["fanout-1", "fanout-32", "fanout-room"],
    "nodes": ["nodes", "nodes-saturated"],
}
# The sections that may come from another build and machine than the rest of the page.
STANDALONE = ("shards", "reads", "features", "streams", "apps", "fanout", "nodes")


def xtask_page(*arguments: str | pathlib.Path) -> str:
    """Runs `cargo xtask page` in the repository, so paths must be absolute."""
    return subprocess.check_output(["cargo", "xtask", "page", *arguments], cwd=HERE.parent, text=True).strip()


def list_servers(options: argparse.Namespace) -> list[Server]:
    servers = [Server("Jindou", "subject", [options.program])]
    for name, _, program in (build.partition("=") for build in options.build):
        servers.append(Server(name, "build", [launch.found(program)]))
    peers = [
        Server("WuKongIM v2.2.5", "peer", [options.wukongim2, "--config=none.yaml", "--ignoreMissingConfig=true"]),
        Server("WuKongIM v3", "peer", [options.wukongim3], "wukongim3"),
        Server("JetStream", "peer", [options.nats], "jetstream"),
        Server("NATS", "peer", [options.nats], "nats"),
        Server("Centrifugo", "peer", [options.centrifugo], "centrifugo"),
    ]
    return servers + [peer for peer in peers if peer.command[0]]


def header(options: argparse.Namespace) -> Json:
    described = machine.describe()
    search = {"workload": "capacity", "limit_ms": 50, "first_rate": 400, "lowest_rate": 100, "precision": 1.15, "rounds": 3, "runs_max": 16}
    date = datetime.datetime.now(datetime.UTC).date().isoformat()
    about = {"date": date, "profile": options.profile, "machine": machine.summary(described), "note": f" {options.note}".rstrip()}
    return {
        "about": about | {"versions": "see each section"} | dict.fromkeys(STANDALONE, "No build has been measured."),
        "hardware": [described["model"], described["processors"], described["memory_gb"]],
        "rounds": {"default": 1} if options.quick else {"default": 3, "overload": 5, "counts": 1, "quiet": 1, "idle": 1, "room": 1},
        "search": search | ({"rounds": 1, "runs_max": 2, "lowest_rate": 200} if options.quick else {}),
        "workloads": workloads(options.quick, options.users or (600 if options.quick else 100_000)),
    }


def measure(options: argparse.Namespace, path: pathlib.Path, stores: pathlib.Path) -> list[str]:
    """Returns the incomplete sections and the failures of the measured build."""
    results, servers = Results(path, header(options), options.fresh or options.quick), list_servers(options)
    sections, problems = Sections(results, servers, options.bench, stores), []
    if options.fill:
        print(*map(sections.filled, [sections.jindou, *sections.v2]), sep="\n")
        sys.exit()
    names = options.section or list(SECTIONS)
    if "faults" in names and os.geteuid():
        sys.exit("the faults section mounts file systems, which needs root; select the others with --section")
    if any(name not in STANDALONE for name in names):
        results.open_common(sections.servers)
    if options.repeat:
        results.discard(lambda run: any(run["workload"] in SECTIONS[name] for name in names))
    results.save()
    for name in names:
        began = time.monotonic()
        try:
            getattr(sections, name)()
        except launch.NotServing as error:
            problems.append(f"section {name} is incomplete: {error}")
            print(problems[-1], file=sys.stderr)
        print(f"section {name} took {time.monotonic() - began:.0f} s", file=sys.stderr)
    subjects = {server["name"] for server in results.data["servers"] if server["role"] == "subject"}
    return problems + [f"{run['workload']}: {failure}" for run in results.data["runs"] if run["server"] in subjects for failure in run["failures"]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="a release build of Jindou")
    parser.add_argument("--wukongim2", type=launch.found, metavar="PATH", help="WuKongIM v2.2.5")
    parser.add_argument("--wukongim3", type=launch.found, metavar="PATH", help="WuKongIM v3")
    parser.add_argument("--nats", type=launch.found, metavar="PATH", help="nats-server, also for JetStream")
    parser.add_argument("--centrifugo", type=launch.found, metavar="PATH", help="Centrifugo")
    parser.add_argument("--build", action="append", default=[], metavar="NAME=PATH", help="another Jindou, for 1,000 sends/s and faults")
    parser.add_argument("--note", default="", help="text for the page's method, such as a peer's commit")
    parser.add_argument("--bench", type=launch.found, metavar="PATH", help="the Jindou that runs `bench` (default: the measured one)")
    parser.add_argument("--section", action="append", choices=SECTIONS, help="measure only this section; may be repeated")
    parser.add_argument("--users", type=int, help="the size of the large store (default: 100,000)")
    parser.add_argument("--profile", default="release", help="the build's Cargo profile, which the page states (default: release)")
    parser.add_argument("--stores", type=pathlib.Path, metavar="DIR", help="keep the stores of the reads section here, and reuse them")
    parser.add_argument("--output", type=pathlib.Path, metavar="DIR", help="default: docs, or target/benchmarks with --quick")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--fresh", action="store_true", help="discard all saved results")
    mode.add_argument("--repeat", action="store_true", help="discard the saved results of the selected sections")
    mode.add_argument("--quick", action="store_true", help="a smoke test whose figures mean nothing")
    mode.add_argument("--render", action="store_true", help="only write the page from the saved results")
    mode.add_argument("--fill", action="store_true", help="only fill --stores, which needs no idle machine")
    options = parser.parse_args()
    if options.fill and not options.stores:
        parser.error("--fill needs --stores")
    options.bench = options.bench or options.program
    output = options.output or HERE.parent / ("target/benchmarks" if options.quick else "docs")
    output.mkdir(parents=True, exist_ok=True)
    data = output / "benchmarks.json"
    if options.render and not data.exists():
        parser.error(f"--render needs saved results in {data}")
    # Now, so that the compiler does not compete with a measurement.
    subprocess.run(["cargo", "build", "--quiet", "--package", "xtask"], cwd=HERE.parent, check=True)
    with tempfile.TemporaryDirectory() as temporary:
        problems = [] if options.render else measure(options, data, pathlib.Path(options.stores or temporary).resolve())
    xtask_page("render", output.resolve())
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
