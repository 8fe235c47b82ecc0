"""Records clusters for broken.py: DIR/CLUSTER/STAGE-NODE is a data directory, and STAGE-NODE.json what v2.2.5 reads from it."""

import argparse
import asyncio
import contextlib
import itertools
import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from oracle import channel_of
from recorder import HISTORY_MAX, PROBES, SETTLE_S, SLOTS, Reads, Recorder, history_request
from servers import GROUP, Failure
from workload import Call, address

# v2.2.5 occasionally stalls.
ATTEMPTS = 5
# Each of these stages continues the previous one. All others continue the last.
TRUNK = ["oldest", "older", "healthy"]
# What the last node is restarted without.
LOSSES = {"emptied": "", "no-cluster": "cluster", "no-logs": "cluster/logdb"}
# Nodes, further stages and settings. Small memtables cause compactions and recycled WALs.
CLUSTERS: dict[str, tuple[int, list[str], dict[str, str]]] = {
    "one": (1, ["crashed", "no-cluster", "no-logs"], {}),
    "three": (3, ["crashed", *LOSSES], {}),
    "four": (4, ["crashed", "emptied"], {}),
    "levels": (3, ["crashed"], {"WK_DB_MEMTABLESIZE": str(64 << 10)}),
    "removals": (3, ["revoked"], {}),
}


async def slot_logs(recorder: Recorder, node: int, only_applied: bool = False) -> list[list[Any]]:
    path = f"/cluster/logs?node_id={node}&log_type=2&limit={HISTORY_MAX}&slot="
    pages = [await recorder.source.call(f"{path}{slot}", None, node - 1) for slot in range(SLOTS)]
    return [page["logs"][::-1][: page["applied"] if only_applied else None] for page in pages]


def revocations() -> Iterator[Call]:
    """One change in each slot that adds no row."""
    paths = ("/channel/subscriber_remove", "/channel/delete", "/user/device_quit", "/conversations/delete")
    for name, path in zip(PROBES, itertools.cycle(paths)):
        yield path, address((name, GROUP)) | {"subscribers": [name], "uid": name}


def reorderings() -> Iterator[Call]:
    """Changes of conversations that have another result if v2.2.5 applies them in one batch."""
    join, send, read = "/channel/subscriber_add", "/message/send", "/conversations/clearUnread"
    for uid in PROBES:
        for name, paths in {
            "rejoined": (join, send, read, send, join),
            "left": (join, send, read, "/channel/subscriber_remove"),
            "hidden": ("/channel/blacklist_remove", send, "/conversations/delete"),
        }.items():
            for path in paths:
                fields: dict[str, Any] = {"payload": "eA=="} if path == send else {"uid": uid, "uids": [uid], "subscribers": [uid]}
                yield path, address((f"{name} {uid}", GROUP)) | fields


async def crash(recorder: Recorder) -> None:
    """Kills one node after another under load, the first last."""

    async def write(name: str) -> None:
        with contextlib.suppress(Exception):
            for i in itertools.count():
                await recorder.workload.apply(recorder.probe(name, f"load{i}", 3))

    writers = asyncio.gather(*map(write, PROBES))
    await asyncio.sleep(2)
    for node in reversed(recorder.numbers):
        await asyncio.sleep(0.4)
        recorder.stop(node, kill=True)
    await writers


async def record(args: argparse.Namespace, name: str, out: Path) -> None:
    count, branches, config = CLUSTERS[name]
    applied: dict[tuple[str, int], list[list[Any]]] = {}
    live: Reads = []

    def restore(stage: str | None, node: int) -> None:
        shutil.rmtree(recorder.data(node), ignore_errors=True)
        if stage:
            shutil.copytree(out / f"{stage}-{node}", recorder.data(node))

    async def run_stage(stage: str, previous: str | None) -> None:
        for node in recorder.numbers:
            restore(previous, node)
        if not previous:
            recorder.workload.tokens.clear()
        recorder.workload.open_streams.clear()
        recorder.start()
        if stage == "healthy":
            await recorder.workload.apply(reorderings())
        if stage in TRUNK:
            await recorder.round(stage, 100)
        if stage == "healthy":
            live[:] = await recorder.import_live()
        if stage == "revoked":
            await recorder.workload.apply(revocations())
            await asyncio.sleep(SETTLE_S)
        if stage in LOSSES:
            recorder.lose(count, LOSSES[stage])
            await recorder.write_conflicts(count)
        for node in recorder.numbers:
            applied[stage, node] = await slot_logs(recorder, node, only_applied=True)
        if stage == "crashed":
            await crash(recorder)
        recorder.stop(kill=stage in branches)

    with Recorder(args, count, **config) as recorder:
        for stage, previous in itertools.zip_longest(TRUNK + branches, [None, *TRUNK], fillvalue=TRUNK[-1]):
            for _ in range(ATTEMPTS):
                print(f"recording {name}: {stage}", flush=True)
                try:
                    await run_stage(stage, previous)
                    break
                except (Failure, OSError) as failure:
                    print(failure)
                    recorder.stop(kill=True)
            else:
                raise Failure(f"cannot record {name}: {stage}")
            for node in recorder.numbers:
                recorder.copy(node, out / f"{stage}-{node}")

        entries = (entry for logs in applied.values() for log in logs for entry in log)
        channels = sorted({channel_of(json.loads(entry["data"])) for entry in entries if entry["cmd"] == "CMDChannelClusterConfigSave"})
        for (stage, node), tables in applied.items():
            # Tables keep the effect of entries that the log has lost since.
            if stage in branches and (stage, node) != ("emptied", count):
                merged = zip(applied["healthy", node], tables, strict=True)
                tables = [list({entry["id"]: entry for entry in before + after}.values()) for before, after in merged]
            # Without its peers, the node can neither receive nor truncate anything.
            restore(stage, node)
            recorder.start_alone(node)
            histories = [(await recorder.source.call(*history_request(channel), node - 1))[0]["messages"] or [] for channel in channels]
            contents = {"logs": await slot_logs(recorder, node), "tables": tables, "histories": list(zip(channels, histories, strict=True))}
            stored = await recorder.source.call(f"/cluster/conversations?node_id={node}&limit={HISTORY_MAX}", None, node - 1)
            (out / f"{stage}-{node}.json").write_text(json.dumps(contents | {"conversations": stored["data"]}))
            recorder.stop(kill=True)
    (out / "live.json").write_text(json.dumps(live))
