#!/usr/bin/env python3
"""Checks that a release binary serves a chat and resolves names in a root file system that has only glibc 2.17.

    old_glibc.py BINARY

The node, its DNS server and its webhook receiver are in a network namespace of their own. Needs root and micromamba, and
qemu-user-static for an arm64 binary.
"""
import http.server
import os
import pathlib
import shutil
import socketserver
import subprocess
import sys
import tempfile
import threading

from machine import INSIDE, Network, alone, eventually, run

SCRIPTS = pathlib.Path(__file__).resolve().parents[2] / "deploy/package"
QEMU = "qemu-aarch64-static"
DOMAIN = "chat.test"
# The receiver's names. DNS knows only the second, and only with the search domain.
LISTED, SEARCHED = "listed", "searched"
# The Host header of each webhook request.
notified: set[str] = set()


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response_only(200)
        self.end_headers()
        notified.add(self.headers["Host"])


def make_root(root: pathlib.Path, binary: str) -> None:
    arch = run(SCRIPTS / "portable.sh", binary).split()[0]
    shutil.copytree(pathlib.Path(run(SCRIPTS / "toolchain.sh", arch).strip(), "sysroot/lib64"), root / "lib64", symlinks=True)
    (root / "lib").symlink_to("lib64")
    shutil.copy(binary, root / "jindou")
    if arch == "arm64":
        shutil.copy(f"/usr/bin/{QEMU}", root)
    for name in ("dev", "etc", "proc", "tmp"):
        (root / name).mkdir()
    (root / "etc/nsswitch.conf").write_text("hosts: files dns\n")
    (root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{INSIDE} {LISTED}\n")
    (root / "etc/resolv.conf").write_text(f"nameserver {INSIDE}\nsearch other.test {DOMAIN}\n")


def chat(root: pathlib.Path, receiver: str, target: str) -> None:
    """The load generator checks acknowledgements, deliveries and history."""
    jindou = ["chroot", str(root), *([f"/{QEMU}", "-cpu", "neoverse-n1"] if (root / QEMU).exists() else []), "/jindou"]
    env = {"PATH": os.environ["PATH"], "WK_MODE": "release", "WK_ROOTDIR": f"/{receiver}", "WK_SHARDS": "2",
           "WK_WEBHOOK_HTTPADDR": f"http://{receiver}:8080/", "WK_WEBHOOK_FOCUSEVENTS": "msg.notify"}
    node = subprocess.Popen(jindou, env=env)
    load = ["--connections", "10", "--messages", "200", "--warmup", "0s", "--verify", "1", "--strict"]
    report = run(*jindou, "bench", "send", "--target", target, "--http", "http://localhost:5001", "--wait", "120s", *load)
    # It also succeeds if it cannot read the history.
    assert "messages checked, 0 missing" in report, report
    assert "/libc-2.17.so" in pathlib.Path(f"/proc/{node.pid}/maps").read_text()
    eventually(f"a webhook reaches {receiver}", lambda: f"{receiver}:8080" in notified, 60)
    node.terminate()
    assert node.wait(60) == 0


def main() -> int:
    (binary,) = sys.argv[1:]
    if "JINDOU_ALONE" not in os.environ:
        with tempfile.TemporaryDirectory(prefix="jindou-glibc-") as folder:
            make_root(pathlib.Path(folder), binary)
            return alone(folder)
    root = pathlib.Path(os.environ["JINDOU_ALONE"])
    run("mount", "-t", "proc", "proc", root / "proc")
    run("mount", "--rbind", "/dev", root / "dev")
    Network({f"{SEARCHED}.{DOMAIN}": INSIDE})
    threading.Thread(target=socketserver.ThreadingTCPServer((INSIDE, 8080), Receiver).serve_forever, daemon=True).start()
    chat(root, LISTED, "tcp://localhost:5100")
    print("held: a name in /etc/hosts", flush=True)
    chat(root, SEARCHED, "ws://localhost:5200")
    print("held: a name in a search domain")
    print("held: chat on glibc 2.17")
    return 0


if __name__ == "__main__":
    sys.exit(main())
