"""Starts servers on empty directories and free loopback ports."""
import atexit
import contextlib
import functools
import json
import os
import pathlib
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import relay
import volumes

KINDS = ("im", "wukongim3", "nats", "jetstream", "centrifugo")
# The setting and URL scheme of each listener.
LISTENERS = {
    "tcp": ("WK_ADDR", "tcp://"),
    "ws": ("WK_WSADDR", "ws://"),
    "http": ("WK_HTTPADDR", ""),
    "manager": ("WK_MANAGER_ADDR", ""),
    "demo": ("WK_DEMO_ADDR", ""),
    "cluster": ("WK_CLUSTER_ADDR", "tcp://"),
}
# WuKongIM v3 rejects these.
IM_SETTINGS = {"WK_EXTERNAL_IP": "127.0.0.1", "WK_EXTERNAL_AUTOGETEXTERNALIP": "false", "WK_MODE": "release"}
SETTINGS = {
    "GOMAXPROCS": "1",
    "CENTRIFUGO_HTTP_SERVER_ADDRESS": "127.0.0.1",
    "CENTRIFUGO_CLIENT_INSECURE": "true",
    "CENTRIFUGO_CLIENT_ALLOWED_ORIGINS": "*",
    "CENTRIFUGO_CHANNEL_WITHOUT_NAMESPACE_ALLOW_SUBSCRIBE_FOR_CLIENT": "true",
    "CENTRIFUGO_CHANNEL_WITHOUT_NAMESPACE_ALLOW_PUBLISH_FOR_CLIENT": "true",
    "CENTRIFUGO_USAGE_STATS_DISABLED": "true",
}
# The one that the client API accepts.
DEVICE_FLAG = 1
START_TIME_MAX = 60
# Seconds per node. v2.2.5 rejects channels for a second or two after it reports healthy, and a new cluster's own work
# must not count as load.
SETTLE_TIME = 3
# Below Linux's ephemeral ports.
PORTS = range(20_000, 32_000)
CPUS = sorted(os.sched_getaffinity(0))


class Server(NamedTuple):
    command: list[str]
    # One of KINDS.
    kind: str = "im"


class Node(NamedTuple):
    settings: dict[str, str]
    # A readiness URL, or HOST:PORT if the server has none.
    probe: str
    # Contents of the configuration file, and the flag that names it.
    config: str = ""
    config_flag: str = "-c"

    def port(self, listener: str) -> int:
        return int(self.settings[LISTENERS[listener][0]].rpartition(":")[2])


class Start(NamedTuple):
    """A server that is ready to be started."""

    command: list[str]
    nodes: list[Node]
    # Arguments that point `jindou bench` at it.
    words: list[str]
    round_trip_ms: float
    # The cluster port behind each port of the relay.
    relayed: dict[int, int]


class Running(NamedTuple):
    start: Start
    processes: list[subprocess.Popen[bytes]]
    relay: relay.Relay | None
    # Each node's data directory.
    folders: list[pathlib.Path]

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]


class NotServing(SystemExit):
    """A server failed to start."""


def found(program: str) -> str:
    """Where a program is, from any folder."""
    path = shutil.which(program)
    if path is None:
        sys.exit(f"{program} is not there")
    return str(pathlib.Path(path).resolve())


def free_ports(count: int) -> list[int]:
    """Ports of this machine where nobody listens."""
    found: list[int] = []
    for port in random.sample(PORTS, len(PORTS)):
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        found.append(port)
        if len(found) == count:
            return found
    sys.exit("no port is free")


@functools.cache
def tls_files() -> tuple[str, str]:
    """A self-signed certificate for loopback and its key, which are deleted on exit."""
    folder = tempfile.mkdtemp()
    atexit.register(shutil.rmtree, folder)
    options = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=bench -keyout key.pem -out cert.pem"
    options += " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    subprocess.run([found("openssl"), *options.split()], cwd=folder, check=True, capture_output=True)
    return f"{folder}/cert.pem", f"{folder}/key.pem"


def prepare(
    server: Server,
    node_count: int = 1,
    settings: dict[str, str] | None = None,
    transport: str = "tcp",
    round_trip_ms: float = 0,
    first_port: int = 0,
    has_client_api: bool = False,
) -> Start:
    """With a round trip, nodes advertise the relay's ports to each other. Clients connect directly.
    The client API uses TLS if the transport does."""
    names = [*LISTENERS, "relay", *(["wss"] if transport == "wss" else []), *(["client"] if has_client_api else [])]
    count = len(names) * node_count
    free = iter(range(first_port, first_port + count) if first_port else free_ports(count))
    ports = [{name: next(free) for name in names} for _ in range(node_count)]
    addresses = [{name: f"127.0.0.1:{port}" for name, port in own.items()} for own in ports]
    peers = [own["relay" if round_trip_ms else "cluster"] for own in addresses]
    scheme = transport if server.kind in ("im", "wukongim3") else server.kind
    words = ["--target", f"{scheme}://" + ",".join(own[transport] for own in addresses)]
    first = addresses[0]
    if server.kind == "nats":
        nodes = [Node({}, first["tcp"], json.dumps({"listen": first["tcp"]}))]
    elif server.kind == "centrifugo":
        nodes = [Node({"CENTRIFUGO_HTTP_SERVER_PORT": str(ports[0]["tcp"])}, first["tcp"])]
    elif server.kind == "jetstream":
        nodes = [jetstream_node(number, own, peers) for number, own in enumerate(addresses, 1)]
    else:
        make_node = wukongim3_node if server.kind == "wukongim3" else im_node
        nodes = [make_node(number, own, peers) for number, own in enumerate(addresses, 1)]
        words += ["--http", f"http://{first['http']}"]
    if transport == "wss":
        certificate, key = tls_files()
        words += ["--ca", certificate]
        for node, own in zip(nodes, addresses, strict=True):
            node.settings.update(WK_WSSADDR=f"wss://{own['wss']}", WK_WSSCONFIG_CERTFILE=certificate, WK_WSSCONFIG_KEYFILE=key)
    for node, own in zip(nodes, addresses, strict=True):
        if has_client_api:
            url = f"{'https' if transport == 'wss' else 'http'}://{own['client']}"
            node.settings.update(WK_CLIENTAPI_ADDR=url, WK_CLIENTAPI_DEVICEFLAGS=str(DEVICE_FLAG))
        node.settings.update(settings or {})
    return Start(server.command, nodes, words, round_trip_ms, {own["relay"]: own["cluster"] for own in ports})


def im_node(number: int, addresses: dict[str, str], peers: list[str]) -> Node:
    settings = {setting: scheme + addresses[name] for name, (setting, scheme) in LISTENERS.items()}
    settings |= IM_SETTINGS | {"WK_ROOTDIR": str(number)}
    if len(peers) > 1:
        settings |= {
            "WK_CLUSTER_NODEID": str(number),
            "WK_CLUSTER_APIURL": f"http://{addresses['http']}",
            "WK_CLUSTER_SERVERADDR": peers[number - 1],
            "WK_CLUSTER_INITNODES": " ".join(f"{n}@{peer}" for n, peer in enumerate(peers, 1)),
        }
    return Node(settings, f"http://{addresses['http']}/readyz")


def wukongim3_node(number: int, addresses: dict[str, str], peers: list[str]) -> Node:
    """Only addresses, replicas and delivery are set. Everything else has its default."""
    members = ", ".join(f'{{ id = {n}, addr = "{peer}" }}' for n, peer in enumerate(peers, 1))
    config = f"""
        node = {{ id = {number}, data_dir = "{number}" }}
        log.dir = "{number}/logs"
        plugin.enable = false
        delivery.enable = true
        api.listen_addr = "{addresses["http"]}"
        [cluster]
        id = "bench"
        listen_addr = "{addresses["cluster"]}"
        nodes = [{members}]
        slot_replica_n = {min(3, len(peers))}
        initial_slot_count = 10
        [[gateway.listeners]]
        name = "tcp"
        network = "tcp"
        address = "{addresses["tcp"]}"
        transport = "gnet"
        protocol = "wkproto"
    """
    return Node({}, f"http://{addresses['http']}/readyz", config, "-config")


def jetstream_node(number: int, addresses: dict[str, str], peers: list[str]) -> Node:
    own = peers[number - 1]
    routes = [f"nats://{peer}" for peer in peers if peer != own]
    config = {
        "server_name": f"node-{number}",
        "listen": addresses["tcp"],
        "http": addresses["http"],
        "jetstream": {"store_dir": f"./{number}", "sync_interval": "always"},
        "cluster": {"name": "bench", "listen": addresses["cluster"], "advertise": own, "routes": routes},
    }
    return Node({}, f"http://{addresses['http']}/healthz", json.dumps(config, indent=1))


def get(url: str) -> str:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(url, timeout=START_TIME_MAX) as response:
        return str(response.read().decode())


def administer(url: str, body: object) -> None:
    """Posts to a local node with the operator credential, whose file the node's 403 names."""
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def post(credential: str) -> None:
        request = urllib.request.Request(url, json.dumps(body).encode(), {"X-WK-Operator": credential})
        direct.open(request, timeout=START_TIME_MAX).close()

    try:
        post("?")
    except urllib.error.HTTPError as error:
        if not (file := error.headers["X-WK-Operator-File"]):
            raise
        post(pathlib.Path(file).read_text().split()[1])


def is_ready(probe: str) -> bool:
    try:
        if probe.startswith("http"):
            get(probe)
        else:
            host, port = probe.rsplit(":", 1)
            socket.create_connection((host, int(port)), timeout=START_TIME_MAX).close()
    except urllib.error.HTTPError as error:
        # v2.2.5 has only /health.
        return error.code == 404 and probe.endswith("/readyz") and is_ready(probe.replace("/readyz", "/health"))
    except OSError:
        return False
    return True


def has_one_ended(processes: list[subprocess.Popen[bytes]]) -> bool:
    return any(process.poll() is not None for process in processes)


def pinned(cpus: Sequence[int], command: list[str]) -> list[str]:
    return ["taskset", "-c", ",".join(map(str, cpus)), *command]


@contextlib.contextmanager
def process(command: list[str], log: pathlib.Path, folder: pathlib.Path, settings: dict[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    # An exported setting, such as WK_DATADIR, could point the benchmark at a real node's data or peers.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("WK_")} | settings
    with log.open("wb") as out, subprocess.Popen(command, env=environment, cwd=folder, stdout=out, stderr=out) as child:
        try:
            yield child
        finally:
            child.kill()


@contextlib.contextmanager
def serving(
    start: Start,
    cpus: Sequence[int] = (),
    settle: float = SETTLE_TIME,
    logs: pathlib.Path | None = None,
    graceful: bool = False,
    on_volumes: bool = False,
    timeout: float = START_TIME_MAX,
) -> Iterator[Running]:
    """By default one node gets the first CPU, and several share two. Instrumented builds need a graceful stop to write profiles.
    `stalling_disk` needs `on_volumes`."""
    # Unwind on SIGTERM, so that no node is left running.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        delaying = stack.enter_context(relay.running(start.relayed, start.round_trip_ms)) if start.round_trip_ms else None
        processes, paths = [], []
        folders = [folder / str(number) for number in range(1, len(start.nodes) + 1)]
        for own in folders if on_volumes else []:
            stack.enter_context(volumes.mounted(own))
        for number, node in enumerate(start.nodes, 1):
            command = pinned(cpus or CPUS[: min(2, len(start.nodes))], start.command)
            if node.config:
                (folder / f"{number}.conf").write_text(node.config)
                command += [node.config_flag, f"{number}.conf"]
            paths.append((logs or folder) / f"node-{number}.log")
            settings = SETTINGS | node.settings
            if "WK_ROOTDIR" in settings:
                settings["WK_ROOTDIR"] = str(folder / settings["WK_ROOTDIR"])
            processes.append(stack.enter_context(process(command, paths[-1], folder, settings)))
        if not wait_ready(start.nodes, processes, settle, timeout):
            tails = "\n".join(path.read_text(errors="replace")[-1000:] for path in paths)
            raise NotServing(f"{start.command[0]} did not become ready:\n{tails}")
        yield Running(start, processes, delaying, folders)
        if graceful:
            for child in processes:
                child.terminate()
            for child in processes:
                child.wait()


def stalling_disk(running: Running, node: int) -> contextlib.AbstractContextManager[None]:
    """Stalls the disk of a node, counted from 0, repeatedly."""
    return volumes.stalling(running.folders[node])


def wait_ready(nodes: list[Node], processes: list[subprocess.Popen[bytes]], settle: float, timeout: float = START_TIME_MAX) -> bool:
    deadline = time.monotonic() + timeout
    while not all(is_ready(node.probe) for node in nodes):
        if has_one_ended(processes) or time.monotonic() > deadline:
            return False
        time.sleep(0.1)
    time.sleep(settle * len(nodes))
    return not has_one_ended(processes)
