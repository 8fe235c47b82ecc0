#!/usr/bin/env python3
"""Measures message changes on fresh local nodes.

    bench/changes.py target/release/jindou cost --nodes 3

cost: edits, reactions and recalls beside /message/send, for each group size. All members are offline.
history: pages in which every tenth message was edited, beside unchanged pages.
"""
import argparse
import base64
import collections
import json
import os
import pathlib
import random
import re
import statistics
import subprocess
import sys
import time
import uuid
from collections.abc import Iterable
from typing import Any, NamedTuple

import display
import launch
import threads

PAGE = 50
MEMBERS_PER_REQUEST = 2000
# Seconds until the state writer has committed its batch.
COMMIT_TIME = 0.3
WORDS = (pathlib.Path(__file__).parent / "src/content/words.txt").read_text().split()
ENVELOPE = '{"type":1,"content":"%s"}'
# A path and a body.
Request = tuple[str, str]


class Cost(NamedTuple):
    """CPU time is summed over the nodes; stored bytes are per replica."""

    cpu_us: float
    per_s: float
    p50_ms: float
    p99_ms: float
    stored: float


def payload(size: int) -> str:
    """A text message like those of `jindou bench`, in base64."""
    text = " ".join(random.choices(WORDS, k=size // 2))[: max(1, size - len(ENVELOPE % ""))]
    return base64.b64encode((ENVELOPE % text).encode()).decode()


def request(path: str, **fields: object) -> Request:
    return path, json.dumps(fields)


def replay(running: launch.Running, requests: Iterable[Request], connections: int = 1) -> Any:
    """Spreads the connections over all nodes. Returns the report of bench/src/replay.rs."""
    nodes = running.start.nodes
    addresses = [nodes[number % len(nodes)].settings["WK_HTTPADDR"] for number in range(connections)]
    command = [running.start.command[0], "bench", "replay", *addresses]
    return json.loads(subprocess.check_output(command, input=json.dumps(list(requests)).encode()))


def journal_bytes(pid: int) -> int:
    """Bytes that the state writers have appended to their journals."""
    writers = [tid for tid, thread in threads.read(pid).items() if thread.name.startswith("state-lane")]
    counters = "".join(pathlib.Path(f"/proc/{pid}/task/{tid}/io").read_text() for tid in writers)
    return sum(map(int, re.findall(r"wchar: (\d+)", counters)))


def measure(running: launch.Running, requests: list[Request], connections: int) -> tuple[Cost, list[str]]:
    def usage() -> tuple[float, float]:
        time.sleep(COMMIT_TIME)
        return sum(map(threads.cpu_seconds, running.pids)), statistics.mean(map(journal_bytes, running.pids))

    before = usage()
    done = replay(running, requests, connections)
    cpu, stored = ((now - then) / len(requests) for now, then in zip(usage(), before, strict=True))
    return Cost(1e6 * cpu, done["per_s"], done["latency"]["p50_us"] / 1e3, done["latency"]["p99_us"] / 1e3, stored), done["responses"]


def in_group(path: str, group: str, **fields: object) -> Request:
    return request(path, channel_id=group, channel_type=2, login_uid="u0", **fields)


def send(group: str, size: int) -> Request:
    content = {"client_msg_no": uuid.uuid4().hex, "payload": payload(size)}
    return in_group("/message/send", group, header={"red_dot": 1}, from_uid="u0", **content)


def edit(group: str, message_id: int, size: int) -> Request:
    content = {"request_id": uuid.uuid4().hex, "payload": payload(size)}
    return in_group("/message/update", group, message_id=message_id, expected_version="0", expected_content_epoch="0", **content)


def create_groups(running: launch.Running, name: str, members: int, options: argparse.Namespace) -> list[str]:
    """Each gets one message, because the first costs more."""
    groups = [f"{name}-{number}" for number in range(options.groups)]
    uids = [f"u{number}" for number in range(members)]
    batches = [uids[first : first + MEMBERS_PER_REQUEST] for first in range(0, members, MEMBERS_PER_REQUEST)]
    replay(running, (in_group("/channel/subscriber_add", group, subscribers=batch) for batch in batches for group in groups), 2)
    replay(running, (send(group, options.size) for group in groups), 1)
    return groups


def store(running: launch.Running, groups: list[str], options: argparse.Namespace) -> tuple[Cost, list[tuple[str, int]]]:
    """Sends to the groups in rotation. Returns each message's group and ID."""
    targets = [groups[number % len(groups)] for number in range(options.requests)]
    cost, bodies = measure(running, [send(group, options.size) for group in targets], options.connections)
    return cost, [(group, json.loads(body)["data"]["message_id"]) for group, body in zip(targets, bodies, strict=True)]


def report(case: str, rounds: dict[str, list[Cost]], columns: int) -> None:
    """The first entry is the baseline of the CPU ratio."""
    baseline = next(iter(rounds.values()))
    for name, costs in rounds.items():
        ratios = [own.cpu_us / base.cpu_us for own, base in zip(costs, baseline, strict=True)]
        figures = [display.spread([cost[column] for cost in costs]) for column in range(columns)]
        print(display.row([case, name, display.spread(ratios), *figures]), flush=True)


def measure_cost(running: launch.Running, options: argparse.Namespace) -> None:
    print(*display.head(["members", "request", "CPU ÷ send", "CPU, µs", "per second", "p50, ms", "p99, ms", "stored bytes"]), sep="\n")
    for members in options.members:
        groups = create_groups(running, f"g{members:07}", members, options)
        rounds = collections.defaultdict(list)
        for _ in range(options.rounds):
            cost, messages = store(running, groups, options)
            rounds["send"].append(cost)
            for name, requests in {
                "edit": [edit(group, message, options.size) for group, message in messages],
                "reaction": [in_group("/reactions", group, message_id=message, emoji="👍") for group, message in messages],
            }.items():
                rounds[name].append(measure(running, requests, options.connections)[0])
            # New messages, so that a recall does not also remove a reaction.
            recalls = [in_group("/message/revoke", group, message_ids=[message]) for group, message in store(running, groups, options)[1]]
            rounds["recall"].append(measure(running, recalls, options.connections)[0])
        report(f"{members:,}", rounds, 5)


def measure_history(running: launch.Running, options: argparse.Namespace) -> None:
    length = options.requests // options.groups
    if length < PAGE:
        sys.exit(f"--requests must be at least {PAGE} per group")
    groups = {name: create_groups(running, name[0], 2, options) for name in ("unchanged", "10% edited")}
    store(running, groups["unchanged"], options)
    messages = sorted(store(running, groups["10% edited"], options)[1])
    replay(running, [edit(group, message, options.size) for group, message in messages[::10]], options.connections)
    print(*display.head(["page", "history", "CPU ÷ unchanged", "CPU, µs", "per second", "p50, ms", "p99, ms"]), sep="\n")
    for case, seqs in {"newest": range(1), "random": range(PAGE, length + 1)}.items():
        rounds = collections.defaultdict(list)
        for _ in range(options.rounds):
            starts = random.choices(seqs, k=options.requests)
            for name, own in groups.items():
                requests = [in_group("/channel/messagesync", random.choice(own), start_message_seq=seq, limit=PAGE) for seq in starts]
                cost, pages = measure(running, requests, options.connections)
                if any(page.count('"message_idstr"') != PAGE or ('"version"' in page) == (name == "unchanged") for page in pages):
                    sys.exit(f"unexpected page of {name} history")
                rounds[name].append(cost)
        report(case, rounds, 4)


def main() -> None:
    benchmarks = {"cost": measure_cost, "history": measure_history}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server")
    parser.add_argument("benchmark", choices=benchmarks)
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=1)
    parser.add_argument("--members", type=int, nargs="+", default=[10, 10_000], help="group sizes for `cost` (default: 10 10000)")
    for name, default, meaning in (
        ("requests", 10_000, "requests per measurement, and messages in each kind of history"),
        ("groups", 16, "groups that share the requests"),
        ("connections", 16, "requests in flight"),
        ("size", 128, "payload bytes"),
        ("rounds", 3, "interleaved repetitions"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, help=f"{meaning} (default: {default})")
    options = parser.parse_args()
    with launch.serving(launch.prepare(launch.Server([options.program]), options.nodes)) as running:
        os.sched_setaffinity(0, launch.CPUS[-1:])
        benchmarks[options.benchmark](running, options)


if __name__ == "__main__":
    main()
