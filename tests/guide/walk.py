#!/usr/bin/env python3
"""Does what WuKongIM's deployment guide says, with our image, and checks what it promises.

    walk.py IMAGE [--guide FILE]

Three machines and a gateway are network namespaces; nginx and Prometheus are Debian's. The compose files, nginx.conf and
prometheus.yml are those of the guide's text, word for word, or without it those of deploy/cluster. Needs root, nginx with
libnginx-mod-stream, prometheus, chromium-headless-shell, npm and PyYAML.
"""
import argparse
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import yaml

from machine import Container, Host, Image, Network, alone, eventually, run

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
GATEWAY = "203.0.113.2"
ADDRESSES = {"node1": "10.206.0.10", "node2": "10.206.0.12", "node3": "10.206.0.5", "node4": "10.206.0.6", "prometheus": "10.206.0.2"}
# What the tester's machine has: it reaches the gateway and no node.
TESTER = "203.0.113.99"
# One who may only read, as in the guide, and one who may act.
USERS = "guest:guest:[*:r] op:op:[*:r,slotElection:w,channelChange:w]"
# Who runs the node in the image.
USER = 10001
DEMO, MANAGER = (f"http://{GATEWAY}:{port}" for port in (15172, 15300))
# Backends reach the gateway over the private network.
API = f"http://{ADDRESSES['prometheus']}:15001"
CHROMIUM = "chromium-headless-shell"


@dataclass
class Files:
    """What an operator writes to the machines."""

    nodes: list[dict[str, Any]]
    nginx: str
    prometheus: str


def of_the_guide(text: str) -> Files:
    """Each block of the text ends where prose goes on."""
    blocks = re.findall(r"^(?:yaml|nginx)\n(.*?)(?=^\S*[\u4e00-\u9fff]|^\d+\. )", text, re.MULTILINE | re.DOTALL)
    _, nginx, prometheus, *nodes = blocks
    return Files([yaml.safe_load(node)["services"]["wukongim"] for node in nodes], nginx, prometheus)


def of_ours() -> Files:
    """`deploy/cluster`, with the gateway's address filled in as Compose does."""
    folder = REPOSITORY / "deploy/cluster"
    compose, nginx, prometheus = ((folder / name).read_text() for name in ("compose.yaml", "nginx.conf", "prometheus.yml"))
    services = yaml.safe_load(re.sub(r"\$\{GATEWAY:-[^}]*\}", GATEWAY, compose))["services"]
    # Debian's nginx has no `resolve`.
    nginx = re.sub(r"(?<=\d) resolve\b", "", nginx)
    return Files([services[f"node{n}"] for n in (1, 2, 3)], nginx, prometheus)


def ask(url: str, body: object = None, token: str = "") -> Any:
    """The answer to a GET, or to a POST of this body."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Authorization": f"Bearer {token}"} if token else {})
    with urllib.request.urlopen(request, timeout=20) as reply:
        text = reply.read().decode()
    return json.loads(text) if reply.headers.get_content_type() == "application/json" else text


def settings_of(service: dict[str, Any]) -> dict[str, str]:
    settings = service["environment"]
    if isinstance(settings, list):
        settings = dict(setting.split("=", 1) for setting in settings)
    return {name: str(value) for name, value in settings.items()}


def start_node(host: Host, image: Image, service: dict[str, Any], more: dict[str, str] | None = None) -> Container:
    health = service.get("healthcheck", {}).get("test") or image.config["Healthcheck"]["Test"][1]
    return Container(host, image, settings_of(service) | (more or {}), service["volumes"], health)


def start_gateway(host: Host, files: Files) -> None:
    """Debian's nginx has another user and its own modules; its folders are the machine's, so others take their place."""
    for name in ("passwd", "group"):
        line = "nginx:x:990:990::/:/bin/false\n" if name == "passwd" else "nginx:x:990:\n"
        (host.folder / name).write_text(pathlib.Path("/etc", name).read_text() + line)
        run("mount", "--bind", host.folder / name, f"/etc/{name}")
    for place in ("/var/log", "/var/lib"):
        (host.folder / place[1:] / "nginx").mkdir(parents=True)
        run("mount", "--bind", host.folder / place[1:], place)
    (host.folder / "nginx.conf").write_text(files.nginx)
    (host.folder / "prometheus.yml").write_text(files.prometheus)
    module = pathlib.Path(shutil.which("nginx") or "nginx").parent / "../lib/nginx/modules/ngx_stream_module.so"
    host.start("nginx", "-c", host.folder / "nginx.conf", "-g", f"load_module {module}; daemon off;")
    host.start("prometheus", f"--config.file={host.folder}/prometheus.yml", f"--storage.tsdb.path={host.folder}/series")


def chat_in_browsers(folder: pathlib.Path) -> None:
    """Two people chat through the demo page, as far as nobody has to restart a node for them."""
    places = {"JINDOU_API": API, "JINDOU_DEMO": DEMO, "JINDOU_CHROMIUM": shutil.which(CHROMIUM) or CHROMIUM, "JINDOU_FOLDER": str(folder)}
    with subprocess.Popen(["node", "main.js"], cwd=folder / "browser", env=os.environ | places, stdout=subprocess.PIPE, text=True) as program:
        try:
            for line in program.stdout or ():
                if line == "ask: kill\n":
                    clients = [client for n in (1, 2, 3) for client in ask(f"{API}/connz?node_id={n}")["connections"]]
                    assert {client["ip"] for client in clients} == {TESTER}, clients
                    return
                print(line, end="", flush=True)
        finally:
            program.kill()
    raise AssertionError("the chat in browsers has failed")


def chat_by_apps(image: Image) -> None:
    """Apps are told where to connect, and every message arrives."""
    told = ask(f"{API}/route")
    assert (told["tcp_addr"], told["ws_addr"]) == (f"{GATEWAY}:15100", f"ws://{GATEWAY}:15200"), told
    for target in (f"tcp://{told['tcp_addr']}", told["ws_addr"]):
        load = ["--connections=4", "--in-flight=1", "--messages=100", "--warmup=0s", "--verify=1", "--strict"]
        print(run(image.root / "usr/local/bin/jindou", "bench", "send", f"--target={target}", f"--http={API}", *load))


def look_at_the_manager() -> None:
    """A guest may read, whichever node the gateway asks, and may not act."""
    assert "<html" in ask(f"{MANAGER}/web")
    token = ask(f"{MANAGER}/manager/login", {"username": "guest", "password": "guest"})["token"]
    for _ in range(3):
        assert ask(f"{MANAGER}/cluster/nodes", token=token)["total"] == 3
        try:
            ask(f"{MANAGER}/cluster/slots/1/migrate", {"migrate_from": 1, "migrate_to": 2}, token)
        except urllib.error.HTTPError as refusal:
            assert refusal.code == 403, refusal
        else:
            raise AssertionError("a guest moved a slot")


def may(user: str, path: str, body: object) -> bool:
    """Whether the manager lets somebody act."""
    token = ask(f"{MANAGER}/manager/login", {"username": user, "password": user})["token"]
    try:
        ask(f"{MANAGER}{path}", body, token)
    except urllib.error.HTTPError as refusal:
        assert refusal.code == 403, refusal.read()
        return False
    return True


def authorize(nodes: list[Container], image: Image, files: Files) -> None:
    """An operator lists a user with rights on one node after the other. That one may act then, and guest still may not."""
    for place, service in enumerate(files.nodes):
        nodes[place].process.terminate()
        nodes[place].process.wait(30)
        nodes[place] = start_node(nodes[place].host, image, service, {"WK_AUTH_USERS": USERS})
        eventually(f"{nodes[place].host.name} is healthy again", nodes[place].is_healthy)
    club = {"channel_id": "club", "channel_type": 2}
    acts = {"channel_ban": "/manager/channel/ban", "channel_unban": "/manager/channel/unban", "slot_election": "/cluster/slots/1/election"}
    for path in acts.values():
        assert not may("guest", path, club), path
        assert may("op", path, club), path
    token = ask(f"{MANAGER}/manager/login", {"username": "op", "password": "op"})["token"]
    listed = [(act["user"], act["act"]) for act in ask(f"{MANAGER}/cluster/audit", token=token)["data"] if act["ok"]]
    assert listed[:3] == [("op", act) for act in reversed(acts)], listed


def metrics_arrive() -> bool:
    """Each node's series has the label by which the manager's charts know it."""
    found = ask(f"http://{ADDRESSES['prometheus']}:9090/api/v1/query?query=app_send_packet_count_total")["data"]["result"]
    return {series["metric"]["id"] for series in found} == {"1", "2", "3"}


def grow(folder: pathlib.Path, image: Image, like: dict[str, Any], member: Container) -> None:
    """A fourth machine joins once an operator has added it, and takes its share. It has a file of settings, too."""
    first, fourth = ADDRESSES["node1"], ADDRESSES["node4"]
    settings = {"WK_CLUSTER_NODEID": "4", "WK_CLUSTER_SEED": f"1@{first}:11110", "WK_CLUSTER_SERVERADDR": f"{fourth}:11110",
                "WK_CLUSTER_APIURL": f"http://{fourth}:5001", "WK_INTRANET_TCPADDR": f"{fourth}:5100", "WK_MODE": "release",
                "WK_EXTERNAL_TCPADDR": f"{GATEWAY}:15100", "WK_EXTERNAL_WSADDR": f"ws://{GATEWAY}:15200"}
    host = Host("node4", folder, fourth)
    (host.folder / "wk.yaml").write_text("dataDir: /data/node4\n")
    volumes = [*like["volumes"], "./wk.yaml:/root/wukongim/wk.yaml:ro", "./own:/data"]
    node = start_node(host, image, like | {"environment": settings, "volumes": volumes})
    added = member.exec(f"jindou cluster add 4@{fourth}")
    assert added.returncode == 0, added.stderr
    eventually("the fourth node is healthy", node.is_healthy)
    assert node.user() == USER
    assert (host.folder / "own/node4/log").exists()
    eventually("it has a share", lambda: [n for n in ask(f"{API}/cluster/nodes")["data"] if n["id"] == 4 and n["slot_leader_count"]])


def history() -> list[str]:
    """The messages of the group that tests/browser/main.js creates, under the IDs that the demo assigns."""
    page = ask(f"{API}/channel/messagesync", {"login_uid": "user1____demo", "channel_id": "group2____demo", "channel_type": 2, "limit": 1000})
    return [message["payload"] for message in page["messages"]]


def walk(folder: pathlib.Path, image_file: pathlib.Path, files: Files) -> None:
    image = Image.unpack(image_file, folder)
    Network(ADDRESSES, TESTER)
    (folder / "resolv.conf").write_text((image.root / "etc/resolv.conf").read_text())
    run("mount", "--bind", folder / "resolv.conf", "/etc/resolv.conf")

    nodes = [start_node(Host(f"node{n}", folder, ADDRESSES[f"node{n}"]), image, service) for n, service in enumerate(files.nodes, 1)]
    for node in nodes:
        eventually(f"{node.host.name} is healthy", node.is_healthy)
        assert node.user() == USER, f"{node.host.name} runs as {node.user()}"
    print("held: three nodes are healthy, and none runs as root")
    start_gateway(Host("gateway", folder, ADDRESSES["prometheus"], GATEWAY), files)
    eventually("the gateway answers", lambda: ask(f"{API}/health"))

    chat_in_browsers(folder)
    chat_by_apps(image)
    print("held: apps chat over TCP and WebSocket")
    look_at_the_manager()
    print("held: the manager lets a guest read")
    authorize(nodes, image, files)
    print("held: who has the right may act")
    eventually("Prometheus has metrics of each node", metrics_arrive)
    print("held: metrics arrive")
    grow(folder, image, files.nodes[0], nodes[0])
    print("held: a fourth node joins")

    before = history()
    assert before
    nodes[0].process.kill()
    eventually("all messages are there without the first node", lambda: history() == before)
    chat_by_apps(image)
    print("held: the loss of a node is not felt")


def in_namespaces(check: Callable[[pathlib.Path], None]) -> int:
    """Runs this program again in namespaces of its own, and there calls `check` with a directory that has the browser scripts."""
    if folder := os.environ.get("JINDOU_ALONE"):
        check(pathlib.Path(folder))
        return 0

    folder = tempfile.mkdtemp(prefix="jindou-guide-")
    shutil.copytree(REPOSITORY / "tests/browser", f"{folder}/browser", ignore=shutil.ignore_patterns("node_modules"))
    subprocess.run(["npm", "ci", "--ignore-scripts", "--silent"], cwd=f"{folder}/browser", check=True)
    if status := alone(folder):
        print(f"logs and data: {folder}", file=sys.stderr)
        return status
    shutil.rmtree(folder)
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("image", type=pathlib.Path)
    parser.add_argument("--guide", type=pathlib.Path)
    args = parser.parse_args()
    files = of_the_guide(args.guide.read_text()) if args.guide else of_ours()
    return in_namespaces(lambda folder: walk(folder, args.image, files))


if __name__ == "__main__":
    sys.exit(main())
