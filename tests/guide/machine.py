"""Hosts of a test's own: network namespaces on one bridge that no packet leaves, and containers on them."""
import json
import os
import pathlib
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

# The tester's address on the hosts' inner network, and where names are asked for.
INSIDE = "10.206.0.1"
# Goes to the folder that is named first, and becomes the program after it.
ENTER = """'cd "$0" && exec "$@"'"""


def run(*words: str | pathlib.Path) -> str:
    """What a command that must succeed prints."""
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True).stdout


def alone(folder: str) -> int:
    """Runs this program again where it sees only itself: no process outlives it, no packet gets out."""
    spaces = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    return subprocess.run([*spaces, sys.executable, *sys.argv], env=os.environ | {"JINDOU_ALONE": folder}, check=False).returncode


def eventually[T](what: str, probe: Callable[[], T], seconds: float = 120) -> T:
    """Asks again until it neither raises nor answers with something empty."""
    end, last = time.monotonic() + seconds, "no answer"
    while time.monotonic() < end:
        try:
            if found := probe():
                return found
        except (OSError, LookupError, AssertionError) as error:
            last = repr(error)
        time.sleep(0.1)
    raise AssertionError(f"{what}: not within {seconds} s; {last}")


class Network:
    """The bridge, the tester's own place on it, and the names of all hosts."""

    def __init__(self, names: dict[str, str], *addresses: str) -> None:
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("ip", "link", "add", "wire", "type", "bridge")
        for address in (INSIDE, *addresses):
            run("ip", "address", "add", f"{address}/24", "dev", "wire")
        for device in ("lo", "wire"):
            run("ip", "link", "set", device, "up")
        self.names = names
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((INSIDE, 53))
        threading.Thread(target=self.answer, daemon=True).start()

    def answer(self) -> None:
        """Serves DNS, by which compose names containers."""
        while True:
            question, client = self.socket.recvfrom(512)
            labels, place = [], 12
            while size := question[place]:
                labels.append(question[place + 1:place + 1 + size].decode())
                place += 1 + size
            address = self.names.get(".".join(labels))
            record = b""
            if address and question[place + 1:place + 3] == b"\0\1":
                record = b"\xc0\x0c\0\1\0\1\0\0\0\x3c\0\4" + socket.inet_aton(address)
            head = question[:2] + (b"\x81\x80" if address else b"\x81\x83") + b"\0\1\0" + bytes([bool(record)]) + bytes(4)
            self.socket.sendto(head + question[12:place + 5] + record, client)


class Host:
    """A machine with these addresses. What runs there writes to one log."""

    def __init__(self, name: str, folder: pathlib.Path, *addresses: str) -> None:
        self.name, self.folder = name, folder / name
        self.folder.mkdir()
        self.log = self.folder / "log"
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "link", "set", name, "master", "wire", "up")
        for address in addresses:
            run("ip", "-n", name, "address", "add", f"{address}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            run("ip", "-n", name, "link", "set", device, "up")

    def start(self, *words: str | pathlib.Path, env: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
        """Starts a program there; it has the number of the process that this returns."""
        with self.log.open("ab") as log:
            return subprocess.Popen(["ip", "netns", "exec", self.name, *words], env=env, stdout=log, stderr=log, stdin=subprocess.DEVNULL)


@dataclass
class Image:
    """An image, unpacked: what `docker load` and `docker run` make of it."""

    root: pathlib.Path
    config: dict[str, Any]

    @classmethod
    def unpack(cls, file: pathlib.Path, folder: pathlib.Path) -> Image:
        parts, root = folder / "image", folder / "root"
        for new in (parts, root):
            new.mkdir()
        run("tar", "-xzf", file, "-C", parts)
        (manifest,) = json.loads((parts / "manifest.json").read_text())
        assert "docker.io/library/jindou:latest" in manifest["RepoTags"], manifest
        for layer in manifest["Layers"]:
            run("tar", "-xf", parts / layer, "-C", root)
        for place in ("proc", "dev"):
            (root / place).mkdir(exist_ok=True)
        (root / "etc/hosts").write_text("127.0.0.1 localhost\n::1 localhost\n")
        (root / "etc/resolv.conf").write_text(f"nameserver {INSIDE}\n")
        return cls(root, json.loads((parts / manifest["Config"]).read_text())["config"])


class Container:
    """A service of a compose file on a host of its own. Volumes are written as there, and lie in the host's folder."""

    def __init__(self, host: Host, image: Image, settings: dict[str, str], volumes: list[str], health: str) -> None:
        self.host, self.health = host, health
        config, root = image.config, image.root
        lines = ["set -e", f"mount -t proc proc {root}/proc", f"mount --rbind /dev {root}/dev"]
        for volume in volumes:
            outside, inside, *options = volume.split(":")
            if not (host.folder / outside).exists():
                (host.folder / outside).mkdir(parents=True)
            create = "mkdir -p" if (host.folder / outside).is_dir() else "touch"
            lines.append(f"[ -e {root}{inside} ] || {create} {root}{inside}")
            lines.append(f"mount -o {','.join(['bind', *options])} {host.folder / outside} {root}{inside}")
        lines.append(f"exec chroot {root} /bin/sh -c {ENTER} \"$@\"")
        self.env = dict(setting.split("=", 1) for setting in config["Env"]) | settings
        self.process = host.start("/bin/sh", "-c", "\n".join(lines), "sh", config["WorkingDir"], *config["Entrypoint"], env=self.env)

    def is_healthy(self) -> bool:
        """Runs the health check as docker does: by the container's own shell."""
        assert self.process.poll() is None, f"{self.host.name} has ended"
        return self.exec(self.health).returncode == 0

    def exec(self, command: str) -> subprocess.CompletedProcess[str]:
        """Runs a shell command as `docker exec` does."""
        inside = ["nsenter", f"--target={self.process.pid}", "--mount", "--net", "--root", "--wd"]
        return subprocess.run([*inside, "/bin/sh", "-c", command], env=self.env, check=False, capture_output=True, text=True)

    def user(self) -> int:
        """Who runs the node."""
        return pathlib.Path(f"/proc/{self.process.pid}").stat().st_uid
