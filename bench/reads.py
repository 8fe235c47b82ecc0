#!/usr/bin/env python3
"""Measures the client API and search on one node with a year of data.

    bench/reads.py target/release/jindou --data DIR

history: the CPU time of a page on the client API, beside the same page on the API port.
sync: the CPU time of an unchanged /sync of 200 chats, beside an unchanged /conversation/sync.
search: the CPU time of a search without matches, with empty caches and then with warm ones.
isolation: the latency of unrelated sends before and while 16 clients saturate the node with reads.

The node has one core, and the generator another. The exit status is 1 if a read or an unrelated send failed.
"""
import argparse
import contextlib
import http.client
import json
import os
import pathlib
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from typing import Any

import display
import launch
import turns

Json = dict[str, Any]
HALL_SIZE, LARGE_GROUP_SIZE = 2_000, 100_000
USERS_PER_BUSY, BUSY_CHATS = 300, 200
# Their chats fit in the cache.
SYNC_USERS = 50
# The reads whose cost is compared between the ports.
PAGES = {"direct chat": "history", f"group of {LARGE_GROUP_SIZE:,}": "hall"}
# So few unrelated sends that they add nothing to the CPU time.
ALONE = "--unrelated-pairs 1 --unrelated-rate 2 --before 0.2s --after 1s --normal 2s"
# Enough unrelated sends for a p99.
WITH_SENDS = "--unrelated-rate 300 --after 1s --normal 1s"


class Store:
    """A node whose data outlasts its restarts."""

    def __init__(self, options: argparse.Namespace, folder: pathlib.Path) -> None:
        self.options, self.folder = options, folder
        self.failures: list[str] = []
        self.client_api = ""

    @contextlib.contextmanager
    def serving(self, cpus: Sequence[int] = ()) -> Iterator[launch.Running]:
        self.client_api = f"http://127.0.0.1:{launch.free_ports(1)[0]}"
        settings = {
            "WK_ROOTDIR": str(self.folder / "node"),
            "WK_SHARDS": "1",
            "WK_TOKENAUTHON": "true",
            "WK_CLIENTAPI_ADDR": self.client_api,
            "WK_CLIENTAPI_DEVICEFLAGS": "0",
            "WK_CLIENTAPI_RATEMAX": "1000000",
        }
        start = launch.prepare(launch.Server([self.options.program]), 1, settings)
        with launch.serving(start, cpus, settle=1, graceful=True) as running:
            yield running

    def bench(self, running: launch.Running, words: str) -> Json:
        report = turns.put_on(self.options.program, running, f"{words} --users {self.options.users} --token bench", extract=dict)
        if "settings" not in report:
            sys.exit(f"{words}: {report['failures']}")
        self.failures += report["failures"]
        return report

    def read(self, running: launch.Running, words: str, is_client: bool = True) -> Json:
        return self.bench(running, f"reads {words}" + (f" --client-api {self.client_api}" if is_client else ""))

    def populate(self) -> None:
        marker = self.folder / f"populated-{self.options.users}"
        if marker.exists():
            return
        if any(self.folder.iterdir()):
            sys.exit(f"{self.folder} is neither empty nor a complete store of {self.options.users} users")
        with self.serving(launch.CPUS) as running:
            self.bench(running, "populate")
            self.read(running, f"hall --add-members {LARGE_GROUP_SIZE - HALL_SIZE} --duration 0.1s {ALONE}")
            self.read(running, f"search --duration 0.1s {ALONE}")
        if self.failures:
            sys.exit("\n".join(self.failures))
        marker.touch()

    def evict(self) -> None:
        """Drops the stopped node's files from the page cache."""
        for path in filter(pathlib.Path.is_file, self.folder.rglob("*")):
            with path.open("rb") as file:
                os.fsync(file)
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def cpu_us(report: Json) -> float:
    return float(report["processes"][0]["cpu_us_per_unit"])


def latencies_ms(reports: list[Json], *percentiles: str) -> list[str]:
    return [display.spread([report["latency"][f"{name}_us"] / 1e3 for report in reports]) for name in percentiles]


def measure_history(store: Store) -> None:
    print(*display.head(["Page", "Port", "CPU ÷ API port", "CPU, µs", "p50, ms", "p99, ms"]), sep="\n")
    with store.serving() as running:
        for name, kind in PAGES.items():
            words = f"{kind} --duration {store.options.seconds}s {ALONE}"
            # The first pair warms the caches.
            _, *pairs = ([store.read(running, words, is_client) for is_client in (False, True)] for _ in range(store.options.rounds + 1))
            for index, port in enumerate(("API", "client API")):
                reports = [pair[index] for pair in pairs]
                ratios = [cpu_us(pair[index]) / cpu_us(pair[0]) for pair in pairs]
                figures = [display.spread(ratios), display.spread(list(map(cpu_us, reports))), *latencies_ms(reports, "p50", "p99")]
                print(display.row([name, port, *figures]), flush=True)


def post_all(running: launch.Running, path: str, bodies: list[str]) -> tuple[list[Any], float, float]:
    """Posts one body after another. Returns the responses, the node's CPU µs per request, and the median latency in ms."""

    def cpu_ns() -> int:
        return sum(int(task.read_text().split()[0]) for task in pathlib.Path(f"/proc/{running.pids[0]}").glob("task/*/schedstat"))

    address = running.start.nodes[0].settings["WK_HTTPADDR"]
    responses, latencies, before = [], [], cpu_ns()
    with contextlib.closing(http.client.HTTPConnection(address)) as connection:
        for body in bodies:
            started = time.perf_counter()
            connection.request("POST", path, body.encode())
            responses.append(json.load(connection.getresponse()))
            latencies.append(time.perf_counter() - started)
    return responses, (cpu_ns() - before) / len(bodies) / 1e3, statistics.median(latencies) * 1e3


def measure_sync(store: Store) -> None:
    print(*display.head(["Unchanged sync", "Route", "CPU ÷ /conversation/sync", "CPU, µs", "p50, ms"]), sep="\n")
    users = [{"uid": f"bench-busy-{number}", "msg_count": 1} for number in range(min(SYNC_USERS, -(-store.options.users // USERS_PER_BUSY)))]
    bodies: dict[str, list[str]] = {"/conversation/sync": [], "/sync": []}
    with store.serving() as running:
        for user, response in zip(users, post_all(running, "/sync", [json.dumps(user) for user in users])[0], strict=True):
            if len(response["chats"]) != BUSY_CHATS:
                sys.exit(f"{user['uid']} has {len(response['chats'])} chats")
            seqs = "|".join(f"{chat['channel_id']}:{chat['channel_type']}:{chat['last_msg_seq']}" for chat in response["chats"])
            chats = [{name: chat[name] for name in ("channel_id", "channel_type", "cursor")} for chat in response["chats"]]
            bodies["/conversation/sync"].append(json.dumps({**user, "version": time.time_ns(), "last_msg_seqs": seqs}))
            bodies["/sync"].append(json.dumps({**user, "chats": chats}, separators=(",", ":")))
    cases = {"uncached": 1, "cached": 20}
    rounds: dict[tuple[str, str], list[list[float]]] = {(name, path): [] for name in cases for path in bodies}
    for path in list(bodies) * store.options.rounds:
        store.evict()
        with store.serving() as running:
            for name, repeats in cases.items():
                responses, *figures = post_all(running, path, bodies[path] * repeats)
                store.failures += [f"{path}: {response}"[:200] for response in responses if response not in ([], {"chats": [], "more": False})][:1]
                rounds[name, path].append(figures)
    for (name, path), results in rounds.items():
        ratios = [own[0] / peer[0] for own, peer in zip(results, rounds[name, "/conversation/sync"], strict=True)]
        columns = ratios, [cpu for cpu, _ in results], [latency for _, latency in results]
        print(display.row([name, path, *map(display.spread, columns)]), flush=True)


def scanned_count(running: launch.Running) -> float:
    metrics = launch.get(f"http://{running.start.nodes[0].settings['WK_MANAGER_ADDR']}/metrics")
    return sum(float(line.split()[-1]) for line in metrics.splitlines() if line.startswith("jindou_search_scanned_total"))


def measure_search(store: Store) -> None:
    print(*display.head(["Search", "Messages examined", "CPU, ms", "Latency, ms"]), sep="\n")
    cases = {"uncached": "--once", "cached": f"--duration {store.options.seconds}s"}
    rounds: dict[str, list[Json]] = {name: [] for name in cases}
    for _ in range(store.options.rounds):
        store.evict()
        with store.serving() as running:
            for name, length in cases.items():
                before = scanned_count(running)
                report = store.read(running, f"search -n 1 {length} {ALONE}")
                rounds[name].append(report | {"examined": (scanned_count(running) - before) / report["latency"]["count"]})
    for name, reports in rounds.items():
        figures = map(display.spread, ([report["examined"] for report in reports], [cpu_us(report) / 1e3 for report in reports]))
        print(display.row([name, *figures, *latencies_ms(reports, "p50")]), flush=True)


def measure_isolation(store: Store) -> None:
    print(*display.head(["Reads", "Per second", "Sends' p99 before, ms", "During, ms", "During ÷ before", "Failed sends"]), sep="\n")
    lasting = f"--before {store.options.seconds}s --duration {store.options.seconds}s"
    with store.serving() as running:
        for name, kind in (PAGES | {"search": "search"}).items():
            reports = [store.read(running, f"{kind} {lasting} {WITH_SENDS}") for _ in range(store.options.rounds)]
            before, during = ([report["unrelated"][phase]["latency"]["p99_us"] / 1e3 for report in reports] for phase in ("before", "during"))
            ratios = [own / base for own, base in zip(during, before, strict=True)]
            failed = sum(report["unrelated"]["during"]["failed"] for report in reports)
            store.failures += [f"{failed} unrelated sends failed during {kind}"] if failed else []
            figures = map(display.spread, ([report["per_s"] for report in reports], before, during, ratios))
            print(display.row([name, *figures, str(failed)]), flush=True)


def main() -> None:
    benchmarks = {"history": measure_history, "sync": measure_sync, "search": measure_search, "isolation": measure_isolation}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=launch.found, help="the server")
    parser.add_argument("--only", action="append", choices=benchmarks, help="run only this benchmark; may be repeated")
    parser.add_argument("--data", type=pathlib.Path, metavar="DIR", help="keep the store here, and reuse it (default: a temporary directory)")
    for name, default, meaning in (
        ("users", 300_000, "size of the population"),
        ("rounds", 5, "repetitions"),
        ("seconds", 5, "length of a run"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, help=f"{meaning} (default: {default})")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        store = Store(options, (options.data or pathlib.Path(temporary)).resolve())
        store.folder.mkdir(parents=True, exist_ok=True)
        store.populate()
        for name in options.only or benchmarks:
            benchmarks[name](store)
            print()
    if store.failures:
        sys.exit("\n".join(store.failures))


if __name__ == "__main__":
    main()
