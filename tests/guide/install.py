#!/usr/bin/env python3
"""Installs, upgrades and removes the Debian package on a clean Debian, and starts the node as its unit says.
Then it follows the manual's backup pages there (backup.py).

    install.py FOLDER [PORT]     what `deploy/package/build.sh` has made, or only the package

The node takes six ports of loopback from PORT on, or from 29400. Needs root, which may be that of a container, and
mmdebstrap. The Debian is 12, or this machine's if the package needs a newer glibc than that has.
"""
import json
import os
import pathlib
import platform
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NoReturn

import backup
from machine import eventually, run

GROUP = {"channel_id": "kept", "channel_type": 2}
SECRET = "WK_MANAGERTOKEN=kept over upgrades"
# Where the node listens, the API first, with what stands before the address.
DOORS = {"WK_HTTPADDR": "", "WK_ADDR": "tcp://", "WK_WSADDR": "ws://", "WK_MANAGER_ADDR": "", "WK_DEMO_ADDR": "", "WK_CLUSTER_ADDR": "tcp://"}
# The glibc of Debian 12.
GLIBC = "2.36"


class Machine:
    """A clean Debian, and what an operator sees there."""

    def __init__(self, root: pathlib.Path, port: int) -> None:
        self.root, self.port = root, port
        self.settings, self.data = root / "etc/jindou/environment", root / "var/lib/jindou"
        self.api = f"http://127.0.0.1:{port}"

    def dpkg(self, *words: str) -> str:
        return run("chroot", self.root, "dpkg", *words)

    def configure(self) -> str:
        """Adds settings to those that came with the package: a secret, and where the node listens."""
        doors = [f"{name}={kind}127.0.0.1:{self.port + place}" for place, (name, kind) in enumerate(DOORS.items())]
        text = "\n".join([self.settings.read_text(), SECRET, "WK_EXTERNAL_IP=127.0.0.1", *doors, ""])
        self.settings.write_text(text)
        return text

    @contextmanager
    def node(self) -> Iterator[None]:
        """Runs the node with the command, the user, the folder and the settings of its unit."""
        lines = (self.root / "lib/systemd/system/jindou.service").read_text().splitlines()
        unit = dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))
        settings = [line for line in self.settings.read_text().splitlines() if line and not line.startswith("#")]
        assert unit["EnvironmentFile"] == "-/etc/jindou/environment"
        env = dict(setting.split("=", 1) for setting in shlex.split(unit["Environment"]) + settings)
        uid, gid = run("chroot", self.root, "getent", "passwd", unit["User"]).split(":")[2:4]
        place = [f"--root={self.root}", f"--wd={unit['WorkingDirectory']}", f"--setgid={gid}", f"--setuid={uid}"]
        node = subprocess.Popen(["unshare", *place, *shlex.split(unit["ExecStart"])], env=env, stdout=subprocess.DEVNULL)

        def serves() -> bool:
            assert node.poll() is None, "the node has ended"
            with urllib.request.urlopen(f"{self.api}/health", timeout=5) as reply:
                return reply.status == 200  # type: ignore[no-any-return]
        try:
            eventually("the node serves", serves)
            yield
            node.send_signal(signal.SIGTERM)
            assert node.wait(30) == 0
        finally:
            node.kill()

    def ask(self, path: str, body: object) -> Any:
        request = urllib.request.Request(self.api + path, json.dumps(body).encode(), {"token": SECRET.split("=")[1]})
        with urllib.request.urlopen(request, timeout=20) as reply:
            return json.load(reply)

    def history(self) -> list[str]:
        page = self.ask("/channel/messagesync", GROUP | {"login_uid": "ann", "limit": 10})
        return [message["payload"] for message in page["messages"]]


def install(machine: Machine) -> None:
    machine.dpkg("--install", "/old.deb")
    assert machine.settings.stat().st_mode & 0o777 == 0o600
    written = machine.configure()
    with machine.node():
        machine.ask("/channel", GROUP | {"subscribers": ["ann", "bob"]})
        machine.ask("/message/send", GROUP | {"from_uid": "bob", "payload": "aGVsbG8="})
        assert machine.history() == ["aGVsbG8="]
    print("held: installed, and started by its unit's command")

    machine.dpkg("--install", "/new.deb")
    assert "+next" in machine.dpkg("--status", "jindou")
    assert machine.settings.read_text() == written
    with machine.node():
        assert machine.history() == ["aGVsbG8="]
    print("held: upgraded, with data and settings in place")

    machine.dpkg("--remove", "jindou")
    assert not (machine.root / "usr/bin/jindou").exists()
    assert machine.settings.read_text() == written
    machine.dpkg("--purge", "jindou")
    assert not machine.settings.exists()
    by_hand = machine.root / "usr/local/bin/jindou"
    by_hand.touch()
    assert "remove /usr/local/bin/jindou" in machine.dpkg("--install", "/new.deb")
    by_hand.unlink()
    machine.settings.write_text(written)
    with machine.node():
        assert machine.history() == ["aGVsbG8="]
    print("held: removed, and the data is still there")


def make_debian(root: pathlib.Path, package: pathlib.Path) -> None:
    """Makes the smallest Debian on which the package can be installed."""
    needed = re.search(r"libc6 \(>= ([0-9.]+)\)", run("dpkg-deb", "--field", package, "Depends"))
    assert needed, "the package names no glibc"
    is_newer = subprocess.run(["dpkg", "--compare-versions", needed[1], "gt", GLIBC], check=False).returncode == 0
    suite = platform.freedesktop_os_release()["VERSION_CODENAME"] if is_newer else "bookworm"
    # From where this machine has its own packages, if that has the suite.
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Created-By: Packages", f"Codename: {suite}").split()
    # Without the hook it would have all of Perl.
    hook = "--hook-dir=/usr/share/mmdebstrap/hooks/maybe-merged-usr"
    options = ["--variant=essential", "--include=adduser,ca-certificates,sudo", "--dpkgopt=force-unsafe-io", hook]
    made = subprocess.run(["mmdebstrap", *options, suite, root, *mirrors[:1]], check=False, capture_output=True, text=True)
    if made.returncode != 0:
        give_up(f"no clean Debian can be made here: {made.stderr.strip()}")


def give_up(why: str) -> NoReturn:
    """Ends with the status that says: this machine can't, whatever the package is like."""
    print(why, file=sys.stderr)
    sys.exit(77)


def main() -> int:
    if os.geteuid() != 0 and shutil.which("sudo") and subprocess.run(["sudo", "-n", "true"], check=False).returncode == 0:
        # Become root if sudo needs no password.
        os.execvp("sudo", ["sudo", "-n", sys.executable, "-B", *sys.argv])
    try:
        os.chroot("/")
    except PermissionError:
        give_up("a package is installed on a system of its own: that needs root with the right to chroot (CAP_SYS_CHROOT)")
    packages, port = pathlib.Path(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else 29400
    for sums in packages.glob("*.sha256"):
        subprocess.run(["sha256sum", "--check", "--quiet", sums.name], cwd=packages, check=True)
    (old,) = packages.glob(f"*_{run('dpkg', '--print-architecture').strip()}.deb")
    with tempfile.TemporaryDirectory(prefix="jindou-install-") as folder:
        root, parts = pathlib.Path(folder, "root"), pathlib.Path(folder, "parts")
        make_debian(root, old)
        shutil.copy(old, root / "old.deb")
        # The same with a later version.
        run("dpkg-deb", "--raw-extract", old, parts)
        control = parts / "DEBIAN/control"
        control.write_text(control.read_text().replace("\nArchitecture", "+next\nArchitecture"))
        run("dpkg-deb", "-Znone", "--build", parts, root / "new.deb")
        machine = Machine(root, port)
        install(machine)
        backup.check(machine)
    return 0


if __name__ == "__main__":
    sys.exit(main())
