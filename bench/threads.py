"""Resource usage of a process and its threads, from /proc."""
from __future__ import annotations

import collections
import contextlib
import os
import pathlib
import platform
import re
import time
from typing import NamedTuple

SAMPLE_INTERVAL = 0.023
FUTEX = b"202" if platform.machine() == "x86_64" else b"98"
# The futex values on which Rust's standard library waits: a contended Mutex, and a write-locked RwLock with waiting readers.
LOCKED = (2, 0x7FFF_FFFF)
EXITED = "(exited)"


class Thread(NamedTuple):
    """Times are in seconds."""

    name: str
    cpu: float
    # Runnable, but without a CPU.
    queued: float = 0
    # Blocked on a lock. None if unknown.
    locked: float | None = None

    @property
    def is_shard(self) -> bool:
        return self.name.startswith("shard-")


def cpu_seconds(pid: int) -> float:
    """Includes exited threads."""
    # The clock ID that clock_getcpuclockid(3) returns.
    return time.clock_gettime(~pid << 3 | 2)


def resident_mb(pid: int) -> int:
    found = re.search(r"VmRSS:\s*(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) * 1024 // 10**6 if found else 0


def read(pid: int) -> dict[str, Thread]:
    """Totals of the live threads, by ID."""
    found = {}
    for task in pathlib.Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            cpu, queued, _ = (task / "schedstat").read_text().split()
            found[task.name] = Thread((task / "comm").read_text().strip(), int(cpu) / 1e9, int(queued) / 1e9)
    return found


def is_locked(thread: Thread, syscall: list[bytes]) -> bool:
    """Shards idle in io_uring or epoll, so all their futex waits count. Other threads also idle on futexes."""
    return syscall[0] == FUTEX and (thread.is_shard or int(syscall[3], 16) in LOCKED and syscall[4] == b"0x0")


def sample_locks(pid: int, threads: dict[str, Thread], seconds: float) -> dict[str, float]:
    """Estimates each thread's lock wait from samples of its system call. Omits threads that cannot be inspected."""
    samples = collections.defaultdict(list)
    with contextlib.ExitStack() as stack:
        files = {}
        for tid in threads:
            with contextlib.suppress(OSError):
                files[tid] = stack.enter_context(open(f"/proc/{pid}/task/{tid}/syscall", "rb")).fileno()
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            for tid, file in files.items():
                with contextlib.suppress(OSError):
                    samples[tid].append(is_locked(threads[tid], os.pread(file, 256, 0).split()))
            time.sleep(SAMPLE_INTERVAL)
    return {tid: seconds * sum(own) / len(own) for tid, own in samples.items() if own}


def profile(pid: int, seconds: float) -> list[Thread]:
    """Usage of the threads that run in the next `seconds`. Those that exit meanwhile share one entry."""
    before, total = read(pid), cpu_seconds(pid)
    locked = sample_locks(pid, before, seconds)
    used = []
    for tid, now in read(pid).items():
        then = before.get(tid, Thread(now.name, 0))
        if now.cpu > then.cpu:
            used.append(Thread(now.name, now.cpu - then.cpu, now.queued - then.queued, locked.get(tid)))
    return [*used, Thread(EXITED, max(0.0, cpu_seconds(pid) - total - sum(thread.cpu for thread in used)))]
