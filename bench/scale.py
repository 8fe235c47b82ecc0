#!/usr/bin/env python3
"""Runs large-group and overload scenarios, each on a fresh local cluster, and prints one result per run.

    bench/scale.py target/release/jindou burst overload-2 kill

Latencies are p50/p99/max. The exit status is 1 if a run fails. slow-links needs root, ip and tc.
"""
import argparse
import contextlib
import ctypes
import http.server
import json
import os
import pathlib
import shlex
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

import launch
import threads

# All nodes together.
MEMORY_MAX_MB = 8_000
# Seconds that a run may take beyond its load.
TIMEOUT = 400
WEBHOOK_DELAY = 2
LINK_RATE = "80mbit"
CLONE_NEWNET = 0x40000000
LARGE = "group --members 100000"
SENDERS = "--connections 200 --in-flight 40"


class Row(NamedTuple):
    arguments: str
    seconds: int = 20
    kills_node: bool = False
    slow_webhook: bool = False
    slow_links: bool = False


ROWS = {
    "burst": Row(f"{LARGE} --online 99 --burst 200", 5),
    "traffic": Row(f"{LARGE} --online 99 --rate 10"),
    "overload-2": Row(f"overload {SENDERS} --factor 2"),
    "overload-5": Row(f"overload {SENDERS} --factor 5"),
    "flood": Row("group --members 10000 --online 10000 --channel-type 9 --rate 3000 --burst 30", 40),
    "churn": Row(f"{LARGE} --online 3000 --rate 50 --churn 50", 40),
    # Retransmission starts after 60 to 90 s.
    "no-ack": Row("group --members 1800 --online 1800 --no-ack 1800 --rate 40", 100),
    "online": Row("group --members 54000 --online 54000 --rate 3"),
    "medium-groups": Row("group --groups 200 --members 500 --online 50 --rate 10000 --burst 200"),
    "large-payloads": Row("group --members 10000 --online 300 --size 200000 --rate 50"),
    "sendbatch": Row("group --via sendbatch --members 10000 --online 1000 --senders 8 --rate 20"),
    "commands": Row(f"{LARGE} --via command --online 3000 --rate 100 --burst 200"),
    "streams": Row(f"{LARGE} --via stream --online 3000 --senders 20 --rate 500"),
    "slow-webhook": Row(f"{LARGE} --online 99 --rate 50", slow_webhook=True),
    "kill": Row(f"{LARGE} --online 30000 --rate 4 --burst 20 --churn 50", 40, kills_node=True),
    "slow-links": Row(f"{LARGE} --online 99 --size 20000 --rate 1000 --burst 20", slow_links=True),
}


class SlowWebhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        with contextlib.suppress(ConnectionError):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            time.sleep(WEBHOOK_DELAY)
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")


@contextlib.contextmanager
def slow_webhook() -> Iterator[str]:
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), SlowWebhook) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@contextlib.contextmanager
def slow_links(ports: list[str]) -> Iterator[None]:
    """Enters a new network namespace in which each direction of each port is rate-limited."""
    commands = ["ip link set lo up", "tc qdisc add dev lo root handle 1: htb"]
    for number, match in enumerate((f"{side} {port}" for port in ports for side in ("sport", "dport")), 1):
        commands += [
            f"tc class add dev lo parent 1: classid 1:{number} htb rate {LINK_RATE} burst 128k cburst 128k quantum 65536",
            f"tc qdisc add dev lo parent 1:{number} bfifo limit 512k",
            f"tc filter add dev lo parent 1: protocol ip u32 match ip {match} 0xffff flowid 1:{number}",
        ]
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/self/ns/net", "rb") as original:
        if libc.unshare(CLONE_NEWNET):
            sys.exit(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
        try:
            for command in commands:
                subprocess.run(command.split(), check=True)
            yield
        finally:
            if libc.setns(original.fileno(), CLONE_NEWNET):
                sys.exit(f"cannot leave the network namespace: {os.strerror(ctypes.get_errno())}")


def supervise(row: Row, generator: subprocess.Popen[bytes], nodes: list[subprocess.Popen[bytes]], log: pathlib.Path) -> None:
    """Waits for the generator, enforces the limits, and kills the last node a third into the load if the row says so."""
    deadline = time.monotonic() + 2 * row.seconds + TIMEOUT
    kill_at, must_kill = None, row.kills_node
    while generator.poll() is None:
        if launch.has_one_ended(nodes):
            raise RuntimeError("a node exited")
        if sum(threads.resident_mb(node.pid) for node in nodes) > MEMORY_MAX_MB:
            raise RuntimeError(f"the nodes exceeded {MEMORY_MAX_MB} MB and were killed")
        if time.monotonic() > deadline:
            raise RuntimeError("the run timed out")
        if must_kill and "load started" in log.read_text(errors="replace"):
            kill_at, must_kill = time.monotonic() + row.seconds / 3, False
        if kill_at is not None and time.monotonic() >= kill_at:
            nodes.pop().kill()
            kill_at = None
        time.sleep(0.1)


def run(row: Row, label: str, options: argparse.Namespace) -> dict[str, Any]:
    """Runs a row once and returns the generator's report."""
    start = launch.prepare(launch.Server([options.program]), options.nodes)

    def addresses(setting: str, form: str) -> list[str]:
        return [form.format(node.settings[setting]) for node in start.nodes]

    with contextlib.ExitStack() as stack:
        data = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        output = (options.output or data).resolve() / label
        output.mkdir(parents=True, exist_ok=True)
        settings = {"WK_SHARDS": str(options.shards), "WK_PINNING": "never"}
        if row.slow_links:
            stack.enter_context(slow_links([url.rpartition(":")[2] for url in addresses("WK_CLUSTER_ADDR", "{}")]))
        if row.slow_webhook:
            settings["WK_WEBHOOK_HTTPADDR"] = stack.enter_context(slow_webhook())
        for node in start.nodes:
            node.settings.update(settings)
        nodes = stack.enter_context(launch.serving(start, launch.CPUS, logs=output)).processes
        log, result = output / "bench.log", output / "report.json"
        result.write_text("")
        command = [
            options.generator or options.program, "bench", *row.arguments.split(), *start.words,
            "--http", ",".join(addresses("WK_HTTPADDR", "http://{}")),
            "--metrics", ",".join(addresses("WK_MANAGER_ADDR", "http://{}/metrics")),
            "--source", "127.0.0.2-127.0.0.17", "--ping", "20s", "--duration", f"{row.seconds}s", "--json", str(result),
            *shlex.split(options.extra),
        ]
        supervise(row, stack.enter_context(launch.process(command, log, output, {})), nodes, log)
        if not result.read_text():
            raise RuntimeError(log.read_text().strip())
        return dict(json.loads(result.read_text()))


def latency(summary: dict[str, float]) -> str:
    return "/".join(f"{summary[key] / 1e3:.0f}" for key in ("p50_us", "p99_us", "max_us")) + " ms"


def counts(values: dict[str, Any], keys: str) -> str:
    return ", ".join(f"{key} {'n/a' if values[key] is None else format(values[key], ',.0f')}" for key in keys.split())


def summarize(report: dict[str, Any]) -> Iterator[str]:
    check, unrelated, nodes = report["check"], report["unrelated"], report["nodes"]
    if "goodput_percent" in report:
        limited = "; generator saturated" if report["generator"]["is_limit"] else ""
        yield f"load       {counts(report, 'goodput_percent peak_per_s acked_per_s drained_ms')}{limited}"
        yield f"sends      rejected {sum(check['refused'].values()):,}, {counts(check, 'unknown unanswered not_offered')}"
        yield f"delivery   {latency(report['recv'])}; {counts(check, 'undelivered out_of_order misdelivered connections_lost')}"
    else:
        sends = counts(report["sends"], "accepted rejected unknown unanswered not_offered")
        yield f"sends      {sends}, {counts(report['senders'], 'own_received')}, {counts(report, 'drained_ms')}"
        yield (f"delivery   {latency(report['recv'])}, SENDACK to last member {latency(report['fanout'])}; "
               f"{counts(check, 'missing gaps out_of_order duplicates disconnects')}")
        if (churn := report["churn"])["planned"]:
            yield f"churn      {churn['latency']['count']} of {churn['planned']} applied, {latency(churn['latency'])}"
        if report["reconnect"]["count"]:
            yield f"reconnect  {latency(report['reconnect'])}"
    phases = (
        f"{name} {unrelated[name]['failed']} of {sum(unrelated[name]['sends'].values())} failed, {latency(unrelated[name]['latency'])}"
        for name in ("during", "after")
    )
    yield f"unrelated  {'; '.join(phases)}; {counts(unrelated, 'normal_after_ms disconnects')}"
    yield (f"nodes      {counts(nodes, 'elections link_resets link_bytes_per_message slow_turns cpu_s failed_scrapes')}, "
           f"peak {nodes['peak_resident'] / 1e6:.0f} MB (+{nodes['added_resident'] / 1e6:.0f})")


def part(text: str) -> slice:
    number, count = map(int, text.split("/"))
    if not 1 <= number <= count:
        raise ValueError(text)
    return slice(number - 1, None, count)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server")
    parser.add_argument("rows", nargs="+", choices=[*ROWS, "all"])
    parser.add_argument("--generator", type=launch.found, help="the program that runs `bench` (default: the server)")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--shards", type=int, default=1, help="per node")
    parser.add_argument("--seconds", type=int, help="length of the load (default: depends on the row)")
    parser.add_argument("--part", type=part, default="1/1", metavar="I/N", help="run every Nth of the rows, from the Ith")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--extra", default="", help="generator arguments that override the row's")
    parser.add_argument("--output", type=pathlib.Path, help="keep logs and JSON reports in this directory")
    options = parser.parse_args()
    if not (names := list(ROWS if "all" in options.rows else options.rows)[options.part]):
        parser.error("--part selects no row")
    has_failed = False
    for name in names:
        row = ROWS[name]._replace(seconds=options.seconds or ROWS[name].seconds)
        for number in range(1, options.rounds + 1):
            try:
                report = run(row, f"{name}.{number}", options)
                lines, failures = list(summarize(report)), report["failures"]
            except (RuntimeError, launch.NotServing) as error:
                lines, failures = [], [str(error)]
            has_failed |= bool(failures)
            print(f"{name}, round {number}", *lines, *(f"FAILED     {text}" for text in failures), sep="\n  ", flush=True)
    sys.exit(int(has_failed))


if __name__ == "__main__":
    main()
