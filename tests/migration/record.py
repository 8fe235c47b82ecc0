#!/usr/bin/env python3
"""Records the v2.2.5 data directories in fixtures/, which the Rust tests import."""

import argparse
import asyncio
import json
import sys
import tarfile
import tempfile
from pathlib import Path

from recorder import Reads, Recorder, history_request
from servers import GROUP, Failure, common_arguments
from workload import address

# Each message fills a table block, and their index entries exceed one index block.
BULKY, BULKY_COUNT, BULKY_SIZE = ("bulky", GROUP), 901, 30_000
# A property that only such tables have.
TWO_LEVEL_INDEX = b"top-level.index.size"


async def single(args: argparse.Namespace, out: Path) -> Reads:
    with Recorder(args, 1, WK_DB_MEMTABLESIZE=str(256 << 20)) as recorder:
        recorder.start()
        await recorder.round("first", 120)
        await recorder.source.call("/channel", address(BULKY) | {"subscribers": ["member0"]})
        client = await recorder.source.connect("member0", recorder.workload.tokens["member0", 0][-1])
        for i in range(BULKY_COUNT):
            await client.send(*BULKY, [f"b{i}"], b"x" * BULKY_SIZE)
        await client.conn.close()
        recorder.stop()
        recorder.start(WK_CONVERSATION_SYNCINTERVAL="24h")
        await recorder.round("second", 120)
        reads = await recorder.import_live(BULKY)
        recorder.stop()
        recorder.copy(1, out / "1")
        recorder.start()
        await recorder.round("third", 10)
        recorder.stop(kill=True)
        recorder.copy(1, out / "later")
    if not any(TWO_LEVEL_INDEX in table.read_bytes() for table in out.glob("1/**/*.sst")):
        raise Failure("no table has a two-level index")
    return reads


async def cluster(args: argparse.Namespace, out: Path) -> Reads:
    with Recorder(args, 3) as recorder:
        recorder.start()
        await recorder.round("first", 70)
        recorder.stop()
        recorder.copy(3, out / "3-old")
        recorder.start()
        await recorder.round("second", 70)
        reads = await recorder.import_live()
        for read in reads:
            if read["path"] == "/conversation/syncMessages":
                for node in range(3):
                    [page] = await recorder.source.call(read["path"], read["body"], node)
                    if len(page["messages"] or []) != len(read["response"][0]["messages"]):
                        raise Failure(f"node {node + 1} lags in {read['body']}; run again")
        recorder.stop()
        for number in recorder.numbers:
            recorder.copy(number, out / str(number))
        recorder.start()
        recorder.lose(3)
        for name in await recorder.write_conflicts(3):
            [page] = await recorder.source.call(*history_request((name, GROUP)), 2)
            print(f"3-emptied has in {name}:", *(message["client_msg_no"] for message in page["messages"] or []))
        recorder.stop(kill=True)
        recorder.copy(3, out / "3-emptied")
    return reads


def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    entry.uid, entry.gid, entry.uname, entry.gname, entry.mtime = 0, 0, "", "", 0
    return entry


def main() -> None:
    parser = common_arguments(__doc__, source_nodes=False)
    parser.add_argument("fixture", choices=("single", "cluster"))
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        out = Path(directory)
        try:
            reads = asyncio.run((single if args.fixture == "single" else cluster)(args, out))
        except Failure as failure:
            sys.exit(f"FAILED: {failure}")
        (out / "expected.json").write_text(json.dumps([read for read in reads if read["body"]], ensure_ascii=False))
        for path in out.rglob("*"):
            if path.is_file() and f"{out.parent}/".encode() in path.read_bytes():
                sys.exit(f"FAILED: {path.relative_to(out)} contains a local path")
        with tarfile.open(Path(__file__).parent / "fixtures" / f"{args.fixture}.tar.gz", "w:gz", format=tarfile.USTAR_FORMAT) as archive:
            for path in sorted(out.iterdir()):
                archive.add(path, path.name, filter=anonymous)
    print("system accounts:", *reads[0]["response"] or [])


if __name__ == "__main__":
    main()
