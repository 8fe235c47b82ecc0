#!/usr/bin/env python3
"""Measures retention on fresh local nodes.

    bench/retention.py target/release/jindou trim --messages 10000000 --nodes 3

disk: disk use beside live data, under a steady load with a maximum age.
trim: other users' latency while a policy deletes stored messages, beside a quiet cluster.
scan: the same while a policy is checked against idle channels.
"""
import argparse
import concurrent.futures
import contextlib
import json
import math
import os
import re
import statistics
import sys
import time
from typing import Any

import display
import launch
import turns
from changes import Request, payload, replay, request

# Seconds of one latency measurement.
WINDOW = 3
PROBE_USERS = 100
PROBE = f"send -n {PROBE_USERS} --rate 500 --arrivals poisson --prefix probe --register --warmup 0.2s --duration {WINDOW}s"
QUIET_WINDOWS = 3
CHANNELS_PER_REQUEST = 500
CLIENT_MSG_NO_SIZE = 32
DISK_SAMPLES = 30
YEAR = 365 * 86_400


def metric(running: launch.Running, name: str) -> float:
    """Summed over shards and nodes."""
    pages = "".join(launch.get(f"http://{node.settings['WK_MANAGER_ADDR']}/metrics") for node in running.start.nodes)
    values = re.findall(rf"^jindou_{name}(?:\{{.*\}})? (\S+)", pages, re.MULTILINE)
    return sum(map(float, values or sys.exit(f"the server has no metric jindou_{name}")))


def run_load(running: launch.Running, load: str) -> dict[str, Any]:
    """Skips the history check, which trimmed messages would fail."""
    figures = turns.put_on(running.start.command[0], running, f"{load} --prove 0")
    if figures["failures"]:
        sys.exit(f"{load}: {figures['failures']}")
    return figures


def post(running: launch.Running, path: str, **fields: object) -> None:
    replay(running, [request(path, **fields)])


def set_policy(running: launch.Running, **policy: object) -> None:
    launch.administer(f"http://{running.start.nodes[0].settings['WK_HTTPADDR']}/cluster/retention", policy)


def disk_mb(pid: int, number: int) -> list[float]:
    """Allocated space of a node's state, its Raft log and its other files, mainly the ballast."""
    root, sizes = f"/proc/{pid}/cwd/{number}/data/", [0.0, 0.0, 0.0]
    for folder, _, names in os.walk(root):
        for path in (os.path.join(folder, name) for name in names):
            part = 0 if path.startswith(f"{root}state") else 1 if path.startswith(f"{root}log") else 2
            with contextlib.suppress(FileNotFoundError):
                sizes[part] += os.stat(path).st_blocks * 512 / 1e6
    return sizes


def measure_disk(running: launch.Running, options: argparse.Namespace) -> None:
    set_policy(running, max_age=options.max_age)
    load = f"send -n 200 --offline --rate {options.rate} --arrivals batched --size {options.size} --warmup 0s --duration {options.seconds}s"
    message_mb = (options.size + CLIENT_MSG_NO_SIZE) / 1e6
    print(*display.head(["seconds", "sent, MB", "live, MB", "disk, MB", "state", "Raft log", "other"]), sep="\n")
    excess = []
    with concurrent.futures.ThreadPoolExecutor() as pool:
        began, sending = time.monotonic(), pool.submit(run_load, running, load)
        for sample in range(1, DISK_SAMPLES + 1):
            # Compaction makes disk use oscillate, so each row has the peak since the previous one.
            peak = [0.0, 0.0, 0.0]
            while True:
                peak = max(peak, *(disk_mb(pid, number) for number, pid in enumerate(running.pids, 1)), key=math.fsum)
                left = began + options.seconds * sample / DISK_SAMPLES - time.monotonic()
                if left <= 0 or concurrent.futures.wait([sending], min(1, left)).done:
                    break
            # Every replica counts a stored message, but only the leader counts a trimmed one.
            sent = message_mb * metric(running, "messages_stored_total") / options.nodes
            live = sent - message_mb * metric(running, "messages_trimmed_total")
            excess.append(sum(peak) - 2 * live)
            print(display.row([display.number(value) for value in (time.monotonic() - began, sent, live, sum(peak), *peak)]), flush=True)
        rate = sending.result()["per_s"]
    print(f"\n{rate:,.0f} sends/s. Peak disk use in the second half: 2 × live data {max(excess[DISK_SAMPLES // 2 :]):+,.0f} MB.")


def exempt_probe(running: launch.Running) -> None:
    """Creates the measured users' channels, and exempts them from the cluster's policy."""
    run_load(running, PROBE)
    for user in range(0, PROBE_USERS, 2):
        post(running, "/channel/retention", login_uid=f"probe-{user}", channel_id=f"probe-{user + 1}", channel_type=1, max_age=0)


def measure_pass(running: launch.Running, options: argparse.Namespace, **policy: int) -> None:
    """Measures latency without a policy, and then throughout the first pass under it."""
    time.sleep(options.settle)
    quiet = [run_load(running, PROBE) for _ in range(QUIET_WINDOWS)]
    # The metadata group is not scanned.
    groups = metric(running, "slots_leading") - 1
    set_policy(running, **policy)
    scans = metric(running, "retention_scans_total")
    while not metric(running, "retention_backlog") and metric(running, "retention_scans_total") == scans:
        time.sleep(0.1)
    began, busy, is_done = time.monotonic(), [], False
    while not is_done and time.monotonic() - began < options.seconds:
        busy.append(run_load(running, PROBE))
        # Long scans follow each other without a pause, so their backlog never empties.
        is_swept = options.benchmark == "scan" or not metric(running, "retention_backlog")
        is_done = is_swept and metric(running, "retention_scans_total") >= scans + groups
    elapsed = time.monotonic() - began
    baseline = statistics.median(window["p99_ms"] for window in quiet)
    print(*display.head(["phase", f"windows of {WINDOW} s", "p50, ms", "p99, ms", "p99 ÷ quiet", "CPU per send, µs"]), sep="\n")
    for name, windows in (("quiet", quiet), (options.benchmark, busy)):
        columns = (("p50_ms", 1), ("p99_ms", 1), ("p99_ms", baseline), ("server_us", 1))
        print(display.row([name, str(len(windows)), *(display.spread([one[key] / unit for one in windows]) for key, unit in columns)]))
    outcome = "finished within" if is_done else "was still running after"
    print(f"\nThe pass {outcome} {elapsed:.0f} s; {metric(running, 'messages_trimmed_total'):,.0f} messages were trimmed.")


def measure_trim(running: launch.Running, options: argparse.Namespace) -> None:
    exempt_probe(running)
    run_load(running, f"send -n 100 -k 50 --offline --size {options.size} --warmup 0s --duration 600m --messages {options.messages}")
    measure_pass(running, options, max_count=1)


def measure_scan(running: launch.Running, options: argparse.Namespace) -> None:
    def batch(first: int) -> Request:
        uids = [f"to{number}" for number in range(min(CHANNELS_PER_REQUEST, options.channels - first))]
        return request("/message/sendbatch", from_uid=f"from{first}", subscribers=uids, payload=payload(options.size))

    exempt_probe(running)
    for response in replay(running, map(batch, range(0, options.channels, CHANNELS_PER_REQUEST)), 4)["responses"]:
        if reasons := json.loads(response)["reason"]:
            sys.exit(f"failed to create channels: {reasons[0]}")
    measure_pass(running, options, max_age=YEAR)


def main() -> None:
    benchmarks = {"disk": measure_disk, "trim": measure_trim, "scan": measure_scan}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server")
    parser.add_argument("benchmark", choices=benchmarks)
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1)
    for name, default, meaning in (
        ("seconds", 1800, "duration of `disk`; time limit for the pass of `trim` and `scan`"),
        ("size", 128, "payload bytes"),
        ("interval", 10, "retention.interval in seconds"),
        ("purge-time", 86_400, "retention.purgeTime in seconds"),
        ("rate", 10_000, "`disk`: sends per second"),
        ("max-age", 120, "`disk`: the policy, in seconds"),
        ("messages", 10_000_000, "`trim`: stored messages"),
        ("channels", 1_000_000, "`scan`: idle channels"),
        ("settle", 10, "`trim` and `scan`: seconds between storing and measuring"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, help=f"{meaning} (default: {default})")
    options = parser.parse_args()
    settings = {"WK_RETENTION_INTERVAL": f"{options.interval}s", "WK_RETENTION_PURGETIME": f"{options.purge_time}s"}
    with launch.serving(launch.prepare(launch.Server([options.program]), options.nodes, settings)) as running:
        benchmarks[options.benchmark](running, options)


if __name__ == "__main__":
    main()
