"""What a reader has to know of the machine and the programs that were measured; no names, no paths."""
import os
import pathlib
import platform
import re
import resource
import shutil
import statistics
import subprocess
import tempfile
import time
from typing import Any

SYNCS = 100


def describe() -> dict[str, Any]:
    model = re.search(r"^model name\s*: (.*)$", pathlib.Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return {
        "processors": os.cpu_count(),
        "model": model[1] if model else platform.machine(),
        "memory_gb": round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 1e9),
        "linux": ".".join(platform.release().split(".")[:2]),
        "fdatasync_ms": sync_time(),
    }


def summary(machine: dict[str, Any]) -> str:
    return (
        f"{machine['processors']} processors ({machine['model']}), {machine['memory_gb']} GB, Linux "
        f"{machine['linux']}, fdatasync {machine['fdatasync_ms']} ms"
    )


def core(cpu: int) -> int:
    """The first CPU of the same physical core. Sorting by it keeps SMT siblings together."""
    siblings = pathlib.Path(f"/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list")
    return int(re.split("[,-]", siblings.read_text())[0]) if siblings.exists() else cpu


def sync_time() -> float:
    """How long the disk of the servers takes to keep 4 kB, ms."""
    times = []
    with tempfile.TemporaryFile() as file:
        for _ in range(SYNCS):
            file.write(bytes(4096))
            file.flush()
            began = time.monotonic()
            os.fdatasync(file.fileno())
            times.append(time.monotonic() - began)
    return round(1e3 * statistics.median(times), 3)


def version(program: str) -> str:
    """A program of Go says in its file what it is; others are asked."""
    if shutil.which("go"):
        told = subprocess.run(["go", "version", "-m", program], capture_output=True, text=True, check=False)
        built = re.search(r": (go[\d.]+)", told.stdout)
        module = re.search(r"^\tmod\t\S+\t(\S+)", told.stdout, re.MULTILINE)
        if built and module:
            return f"{module[1]}, {built[1]}".removeprefix("(devel), ")
    told = subprocess.run([program, "--version"], capture_output=True, text=True, timeout=10, check=False)
    return told.stdout.strip().split(" ", 1)[-1] or "unknown"


class Busy:
    """How busy the machine is with something else than a server and what is run meanwhile."""

    def __init__(self, pids: list[int]) -> None:
        self.pids = pids
        self.began = time.monotonic()
        self.before = self.look()

    def look(self) -> float:
        ticks = os.sysconf("SC_CLK_TCK")
        # user, nice, system, idle, iowait, irq, softirq, steal
        spent = [int(n) for n in pathlib.Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:9]]
        stats = (pathlib.Path(f"/proc/{pid}/stat").read_text() for pid in self.pids)
        server = [n for stat in stats for n in stat.rpartition(")")[2].split()[11:13]]
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        own = children.ru_utime + children.ru_stime
        return (sum(spent) - spent[3] - spent[4] - sum(map(int, server))) / ticks - own

    def others(self) -> float:
        """In processors, since this began."""
        return round(max(0.0, self.look() - self.before) / (time.monotonic() - self.began), 2)
