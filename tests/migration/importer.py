"""Runs `jindou import`."""

import asyncio
import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from servers import MANAGER_TOKEN, Failure, Server

POLL_S = 0.05


def peak_rss_kib(pid: int) -> int:
    """0 for a process that has exited."""
    return sum(int(line.split()[1]) for line in Path(f"/proc/{pid}/status").read_text().splitlines() if line.startswith("VmHWM:"))


class Importer:
    def __init__(self, binary: str, source: Server | list[Path], target: Server, log: Path, *flags: str) -> None:
        self.log = log
        self.peak_rss_kib, self.cpu_s = 0, 0.0
        origin = ["--from", source.url] if isinstance(source, Server) else ["--from-dir", *map(str, source)]
        with log.open("wb") as out:
            command = [binary, "import", *origin, "--to", target.url, "--token", MANAGER_TOKEN, *flags]
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out)

    @contextlib.contextmanager
    def running(self) -> Iterator[Importer]:
        try:
            yield self
        finally:
            self.process.kill()
            self.process.wait()

    def has_exited(self) -> bool:
        if self.process.returncode is None:
            # ru_maxrss would include this script's memory from before the exec.
            self.peak_rss_kib = peak_rss_kib(self.process.pid) or self.peak_rss_kib
            pid, status, usage = os.wait4(self.process.pid, os.WNOHANG)
            if pid:
                self.process.returncode = os.waitstatus_to_exitcode(status)
                self.cpu_s = usage.ru_utime + usage.ru_stime
        return self.process.returncode is not None

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    async def caught_up(self, passes: int) -> None:
        """Waits for this many further passes of --follow. Gives up after ten failed ones."""
        start = len(self.output())
        while (output := self.output()[start:]).count("caught up") < passes:
            if self.has_exited() or output.count(", retrying") >= 10:
                raise Failure(f"the import did not catch up:\n{self.output()[-4000:]}")
            await asyncio.sleep(POLL_S)

    async def wait(self) -> int:
        while not self.has_exited():
            await asyncio.sleep(POLL_S)
        return self.process.returncode

    async def succeed(self) -> None:
        if status := await self.wait():
            raise Failure(f"the import exited with {status}:\n{self.output()[-4000:]}")

    async def cut_over(self) -> None:
        self.process.send_signal(signal.SIGINT)
        await self.succeed()
