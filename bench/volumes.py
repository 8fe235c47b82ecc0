"""A private file system for a node, whose writes can be stalled or throttled. Needs root."""
import concurrent.futures
import contextlib
import fcntl
import os
import pathlib
import subprocess
import threading
from collections.abc import Iterator

# The image is sparse.
SIZE = 16 << 30
STALL_TIME = 0.1
STALL_PAUSE = 0.4
# From linux/fs.h.
FIFREEZE = 0xC0045877
FITHAW = 0xC0045878


@contextlib.contextmanager
def mounted(path: pathlib.Path) -> Iterator[pathlib.Path]:
    image = path.with_suffix(".img")
    path.mkdir()
    with image.open("wb") as file:
        file.truncate(SIZE)
    subprocess.run(["mkfs.ext4", "-q", "-E", "assume_storage_prezeroed=1", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, path], check=True)
    try:
        yield path
    finally:
        subprocess.run(["umount", path], check=True)


@contextlib.contextmanager
def stalling(path: pathlib.Path) -> Iterator[None]:
    """Blocks all writes for STALL_TIME after each STALL_PAUSE."""
    # On any other directory, the ioctl would freeze the file system that contains it.
    if not path.is_mount():
        raise ValueError(f"{path} is not a volume")
    stop = threading.Event()
    descriptor = os.open(path, os.O_RDONLY)

    def stall() -> None:
        while not stop.wait(STALL_PAUSE):
            fcntl.ioctl(descriptor, FIFREEZE)
            stop.wait(STALL_TIME)
            fcntl.ioctl(descriptor, FITHAW)

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        stalls = pool.submit(stall)
        try:
            yield
        finally:
            stop.set()
            concurrent.futures.wait([stalls])
            os.close(descriptor)
        stalls.result()


@contextlib.contextmanager
def throttled(path: pathlib.Path, pid: int, iops: int, with_journal: bool) -> Iterator[None]:
    """Limits the writes of a process, and optionally of the volume's journal thread, in a cgroup of their own."""
    number = path.stat().st_dev
    device = f"{os.major(number)}:{os.minor(number)}"
    name = pathlib.Path("/sys/dev/block", device).resolve().name
    if not path.is_mount() or not name.startswith("loop"):
        raise ValueError(f"{path} is not a volume")
    journal = pathlib.Path("/sys/fs/ext4", name, "journal_task").read_text()
    if not int(journal):
        raise OSError("the journal thread is outside this PID namespace")
    root, file, key = pathlib.Path("/sys/fs/cgroup/blkio"), "blkio.throttle.write_iops_device", ""
    if not root.exists():
        root, file, key = root.parent, "io.max", "wiops="
    group = root / f"jindou-bench-{pid}"
    group.mkdir()
    try:
        (group / file).write_text(f"{device} {key}{iops}")
        for member in [str(pid), journal] if with_journal else [str(pid)]:
            (group / "cgroup.procs").write_text(member)
        yield
    finally:
        for member in (group / "cgroup.procs").read_text().split():
            (root / "cgroup.procs").write_text(member)
        group.rmdir()
