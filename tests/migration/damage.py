"""Damages a copy of a data directory, and estimates what survives by where the damage is."""

import enum
import random
import shutil
import struct
from collections.abc import Iterator
from pathlib import Path

DATABASES = ("db/wukongimdb", "cluster/logdb")
# Paths within a database, and their weights.
PARTS = {"*.sst": 8, "*.log": 6, "MANIFEST-*": 2, "marker.*": 1}
OTHERS = ("db/wukongimdb/shard*", "cluster/logdb/shard*", "cluster/logdb", "cluster", "db", "cluster/config/remote.json")
WAL_BLOCK = 32 << 10
WAL_HEADER = struct.Struct("<IHBI")
WHOLE_CHUNK, LAST_CHUNK = 5, 8


class Fate(enum.IntEnum):
    # Possibly destroyed without a trace.
    LOST = 0
    # Still on the disk, or destroyed in a way that checksums reveal: an import needs it to exit 0.
    HELD = 1
    # Readable as usual: every import needs it.
    SAFE = 2


def read_files(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in sorted(directory.rglob("*")) if path.is_file()}


def batches(wal: bytes, number: int) -> Iterator[tuple[int, int, bytes]]:
    """The range and content of each write batch in an undamaged WAL."""
    start, offset, content = 0, 0, b""
    while offset + WAL_HEADER.size <= len(wal):
        _, size, kind, owner = WAL_HEADER.unpack_from(wal, offset)
        if owner != number:
            return
        offset += WAL_HEADER.size + size
        content += wal[offset - size : offset]
        if kind in (WHOLE_CHUNK, LAST_CHUNK):
            yield start, offset, content
            start, content = offset, b""
        if -offset % WAL_BLOCK < WAL_HEADER.size:
            offset += -offset % WAL_BLOCK


class Disk:
    def __init__(self, original: Path, path: Path) -> None:
        self.original, self.path = original, shutil.copytree(original, path)
        self.files = read_files(path)
        # The damaged range of each file.
        self.damaged: dict[Path, tuple[int, int]] = {}

    def damage(self, rng: random.Random, pattern: str = "") -> str:
        [part] = rng.choices(list(PARTS), list(PARTS.values()))
        pattern = pattern or (rng.choice(OTHERS) if rng.random() < 0.25 else f"{rng.choice(DATABASES)}/*/{part}")
        if not (paths := sorted(set(self.path.glob(pattern)) - set(self.damaged))):
            return "unchanged"
        path = rng.choice(paths)
        data = bytearray(self.files.get(path, b""))
        action = rng.choice(("flip", "flip", "zero", "truncate", "delete")) if data else "delete"
        if action == "delete":
            (shutil.rmtree if path.is_dir() else Path.unlink)(path)
            self.damaged |= {file: (0, len(content)) for file, content in self.files.items() if file.is_relative_to(path)}
            return f"delete {path.relative_to(self.path)}"
        start = rng.randrange(len(data))
        end = min(len(data), start + {"flip": 1, "zero": rng.choice((16, 512, 4096)), "truncate": len(data)}[action])
        data[start:end] = {"flip": bytes([data[start] ^ 1 << rng.randrange(8)]), "zero": bytes(end - start), "truncate": b""}[action]
        path.write_bytes(data)
        self.damaged[path] = start, end
        return f"{action} {path.relative_to(self.path)} at {start}..{end} of {len(self.files[path])}"

    def is_intact(self, part: str) -> bool:
        return not any(path.is_relative_to(self.path / part) for path in self.damaged)

    def fates(self, database: str, needles: list[bytes]) -> list[Fate]:
        """WALs are not compressed, so a row is found by its bytes. Any other row may be in any table."""
        if self.is_intact(database):
            return [Fate.SAFE] * len(needles)
        files = {path: data for path, data in self.files.items() if path.is_relative_to(self.path / database)}
        damaged = [path for path in files if path in self.damaged]
        best = Fate.SAFE if all(path.suffix in (".sst", ".log") for path in damaged) else Fate.HELD
        tables = [Fate.HELD if self.damaged[path][1] < len(files[path]) else Fate.LOST for path in damaged if path.suffix == ".sst"]
        logged = {fate: bytearray() for fate in Fate}
        # Other WALs have been flushed, and await recycling.
        wals = sorted(path for path in files if path.suffix == ".log")
        last_table = max((path.stem for path in files if path.suffix == ".sst"), default="")
        for wal in (path for path in wals if path == wals[-1] or path.stem > last_table):
            first, last = self.damaged.get(wal, (len(files[wal]), 0))
            for start, end, content in batches(files[wal], int(wal.stem)):
                logged[best if end <= first else Fate.HELD if start >= last else Fate.LOST] += content
        return [next((fate for fate in Fate if needle in logged[fate]), min([best, *tables])) for needle in needles]
