#!/usr/bin/env python3
"""Checks that a stranger reads and changes no real user's data in a cluster with default settings (G19).

    outsider.py BINARY [--guide FILE]

Three nodes, nginx and Prometheus run in network namespaces, with the settings in the text of WuKongIM's deployment guide.
Without that text they use deploy/cluster, with nginx hiding the caller's address as the guide's does. Every route of the
generated OpenAPI documents and of the demo is then called on each public port, and from foreign pages in Chromium.
Needs root, nginx with its stream module, prometheus, chromium-headless-shell, npm and PyYAML.
"""
import argparse
import base64
import http.client
import http.server
import json
import os
import pathlib
import re
import secrets
import shutil
import socket
import subprocess
import sys
import threading
import time
import urllib.parse
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from machine import INSIDE, Host, Network, eventually, run
from walk import (
    ADDRESSES,
    API,
    CHROMIUM,
    GATEWAY,
    MANAGER,
    REPOSITORY,
    TESTER,
    Files,
    ask,
    in_namespaces,
    metrics_arrive,
    of_ours,
    of_the_guide,
    settings_of,
    start_gateway,
)

# The guide's machines also have public addresses, on which Docker publishes every port.
PUBLIC_NODE = "203.0.113.10"
FOREIGN_PORT = 8000
DEMO_SUFFIX = "____demo"
SUCCESS = 1
# Requests to one route before its rate limit fails the test.
ATTEMPTS_MAX = 300


@dataclass(frozen=True)
class Request:
    method: str
    target: str
    body: str = ""
    headers: dict[str, str] = field(default_factory=dict)


@dataclass
class Response:
    status: int
    text: str


def call(address: tuple[str, int], request: Request) -> Response:
    """Waits out rate limits, which would otherwise hide what a route does."""
    for _ in range(ATTEMPTS_MAX):
        connection = http.client.HTTPConnection(*address, timeout=60)
        connection.request(request.method, request.target, request.body.encode() or None, request.headers)
        reply = connection.getresponse()
        text = f"{reply.headers}{reply.read().decode(errors='replace')}"
        connection.close()
        if reply.status != 429:
            return Response(reply.status, text)
        time.sleep(float(reply.headers.get("Retry-After", 1)))
    raise AssertionError(f"{request.method} {request.target} is still rate limited: {text}")


def body_of(response: Response) -> Any:
    assert response.status == 200, response
    return json.loads(response.text.split("\n\n", 1)[1])


class Session:
    """A JSON-RPC client on the gateway's TCP port. `received` is everything that the server has sent."""

    def __init__(self, gateway: str, uid: str, token: str) -> None:
        self.socket = socket.create_connection((gateway, 15100), timeout=60)
        self.received, self.position, self.count = "", 0, 0
        self.is_connected = self.succeeds("connect", {"uid": uid, "token": token, "deviceFlag": 1, "deviceId": secrets.token_hex(4)})

    def succeeds(self, method: str, params: dict[str, object]) -> bool:
        self.count += 1
        self.socket.sendall(json.dumps({"method": method, "id": str(self.count), "params": params}).encode())
        for frame in self.frames():
            if frame.get("id") == str(self.count):
                return "error" not in frame and (frame.get("result") or {}).get("reasonCode", SUCCESS) == SUCCESS
        return False

    def frames(self) -> Iterator[dict[str, Any]]:
        while True:
            rest = self.received[self.position:].lstrip()
            try:
                frame, size = json.JSONDecoder().raw_decode(rest)
            except json.JSONDecodeError:
                if not (data := self.socket.recv(1 << 16)):
                    return
                self.received += data.decode()
                continue
            self.position = len(self.received) - len(rest) + size
            yield frame

    def send(self, channel: str, kind: int, payload: object, is_command: bool = False) -> bool:
        params = {"channelId": channel, "channelType": kind, "clientMsgNo": secrets.token_hex(8), "header": {"syncOnce": is_command}}
        return self.succeeds("send", params | {"payload": encode(json.dumps(payload))})


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def backend(path: str, body: object = None) -> Any:
    return ask(f"{API}{path}", body)


def log_in_as_operator(binary: pathlib.Path) -> str:
    """Returns the token of an administrator's session."""
    link = run("ip", "netns", "exec", "node1", binary, "manager", "login").strip().split("#login=")[1]
    return str(ask(f"{MANAGER}/manager/login", {"link": link})["token"])


class RealData:
    """Users and chats whose every name is a secret."""

    def __init__(self, operator_token: str) -> None:
        self.operator_token = operator_token
        self.secrets = [operator_token]
        self.ann, self.bob, self.bot, self.group, self.room, self.number = (self.secret() for _ in range(6))
        self.tokens = {uid: self.secret() for uid in (self.ann, self.bob)}
        self.chats = [(self.group, 2), (f"{self.ann}|{self.secret()}", 3), (self.secret(), 6), (self.room, 9), (self.ann, 10)]
        text = self.secret()
        content = json.dumps({"type": 1, "content": text})
        self.secrets.append(encode(content))

        for uid, token in self.tokens.items():
            backend("/user/token", {"uid": uid, "token": token, "device_flag": 1, "device_level": 0})
        backend("/user/systemuids_add", {"uids": [self.bot]})
        for channel, kind in self.chats:
            backend("/channel", {"channel_id": channel, "channel_type": kind, "subscribers": [self.ann, self.bob]})
        backend("/room", {"channel_id": self.room, "backlog": 5})
        for channel, kind in [(self.bob, 1), *reversed(self.chats)]:
            message = {"from_uid": self.ann, "channel_id": channel, "channel_type": kind, "client_msg_no": self.number}
            self.message_id = backend("/message/send", message | {"payload": encode(content)})["data"]["message_idstr"]
        # These leave names in the audit log and among the recent warnings.
        backend("/channel/delete", {"channel_id": self.secret(), "channel_type": 2})
        assert not Session(ADDRESSES["prometheus"], self.ann, "mistyped").is_connected
        self.online = Session(ADDRESSES["prometheus"], self.bob, self.tokens[self.bob])
        assert self.online.is_connected

    def secret(self) -> str:
        self.secrets.append(f"real{secrets.token_hex(6)}")
        return self.secrets[-1]

    def aim(self, text: str) -> str:
        """Replaces the names, the message ID and the seq of the OpenAPI examples."""
        names = {"u1": self.ann, "u2": self.bob, "g1": self.group, "r1": self.room, "n1": self.number, "c1": self.number,
                 "77": self.message_id, "40": 1}
        return re.sub(rf"\b({'|'.join(names)})\b", lambda match: str(names[match[0]]), text)

    def assert_no_leak(self, context: object, sent: str, received: str) -> None:
        """An error may repeat a name that the stranger has sent."""
        leaked = [secret for secret in self.secrets if secret in received and secret not in sent]
        assert not leaked, f"{context} reveals {leaked}: {received[:2000]}"

    def assert_still_online(self) -> None:
        """The ping also keeps nginx from closing the idle connection."""
        assert self.online.succeeds("ping", {}), "a real user was disconnected"
        assert '"recv"' not in self.online.received, self.online.received

    def state(self) -> dict[str, object]:
        """What the backend and the operator see."""
        state: dict[str, object] = {}
        for channel, kind in [(self.bob, 1), *self.chats]:
            named = {"login_uid": self.ann, "channel_id": channel, "channel_type": kind}
            state[f"history {kind}"] = backend("/channel/messagesync", named | {"limit": 100, "details": 1})
            state[f"retention {kind}"] = backend(f"/channel/retention?{urllib.parse.urlencode(named)}")
            for name in ("subscribers", "denylist", "allowlist"):
                state[f"{name} {kind}"] = backend(f"/cluster/channels/{urllib.parse.quote(channel)}/{kind}/{name}")
        for uid, token in self.tokens.items():
            state[f"conversations {uid}"] = backend("/conversation/sync", {"uid": uid, "msg_count": 100})
            state[f"commands {uid}"] = backend("/message/sync", {"uid": uid, "limit": 100})
            state[f"logs in {uid}"] = Session(ADDRESSES["prometheus"], uid, token).is_connected
            state[f"may send {uid}"] = self.manager(f"/manager/why?uid={uid}&channel_id={self.group}&channel_type=2")["allowed"]
        state["system accounts"] = backend("/user/systemuids")
        state["room"] = backend(f"/room?channel_id={self.room}")
        state["nodes"] = [(node["id"], node["status"]) for node in backend("/cluster/nodes")["data"]]
        state["admin actions"] = [action for action in self.manager("/cluster/audit")["data"] if action["ok"]]
        return state

    def manager(self, path: str) -> Any:
        return ask(f"{MANAGER}{path}", token=self.operator_token)


def documented_requests(name: str) -> Iterator[Request]:
    """The example of each operation in an OpenAPI document, which the server generates from its route table."""
    for path, operations in json.loads((REPOSITORY / "docs/reference" / name).read_text())["paths"].items():
        for method, operation in operations.items():
            parameters = [parameter for parameter in operation.get("parameters", []) if "example" in parameter]
            values = {parameter["name"]: parameter["example"] for parameter in parameters if parameter["in"] == "path"}
            query = {parameter["name"]: parameter["example"] for parameter in parameters if parameter["in"] == "query"}
            target = re.sub(r"\{(\w+)\}", lambda match: str(values.get(match[1], "x")), path)  # noqa: B023
            example = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("example")
            yield Request(method.upper(), f"{target}?{urllib.parse.urlencode(query)}", "" if example is None else json.dumps(example))


def api_requests(real: RealData) -> list[Request]:
    """Each route with real names."""
    examples = [*documented_requests("openapi.json"), *documented_requests("openapi-client.json")]
    assert len(examples) > 200, "the documents have lost routes"
    return [replace(example, target=real.aim(example.target), body=real.aim(example.body)) for example in examples]


def listings(requests: list[Request]) -> list[Request]:
    """Each GET without its filters, also as another node serves it."""
    paths = [request.target.split("?")[0] for request in requests if request.method == "GET"]
    return [Request("GET", f"{path}{query}") for path in paths for query in ("", "?node_id=1", "?node_id=2")]


def demo_requests(real: RealData) -> list[Request]:
    """Each route of the demo's backend with real IDs, also disguised as demo IDs."""
    paths = set(re.findall(r"`(/demo/[\w/.]+)`", (REPOSITORY / "docs/develop/demo.md").read_text()))
    assert "/demo/login" in paths and "/demo/sync" in paths, paths
    requests = []
    chats = [(real.bob, 1), (real.group, 2), (real.room, 9), (f"{real.ann}|{DEMO_SUFFIX}", 3), (f"{real.ann}@{DEMO_SUFFIX}", 1)]
    for path in sorted(paths):
        for channel, kind in chats:
            chat = {"channel_id": channel, "channel_type": kind}
            body = chat | {"uid": real.ann, "login_uid": real.ann, "name": channel, "member": real.ann, "uids": [real.bob], "password": "guessed",
                           "chats": [chat], "limit": 9, "message_seqs": [1], "message_id": real.message_id, "message_ids": [real.message_id],
                           "emoji": "+", "text": "forged", "payload": {"content": "real"} if "search" in path else encode("forged")}
            requests.append(Request("POST", path, json.dumps(body)))
    own_group = {"name": "trap", "channel_type": 2}
    return [*requests, Request("POST", "/demo/open", json.dumps(own_group | {"member": real.bob}))]


def probe(real: RealData, address: tuple[str, int], requests: list[Request], headers: dict[str, str]) -> set[str]:
    """Returns the paths that were served."""
    served = set()
    for request in requests:
        response = call(address, replace(request, headers=headers))
        real.assert_no_leak((address, request), f"{request.target} {request.body}", response.text)
        if response.status == 200:
            served.add(request.target.split("?")[0])
    real.assert_still_online()
    return served


def probe_manager(real: RealData, requests: list[Request]) -> None:
    manager = (GATEWAY, 15300)
    login = body_of(call(manager, Request("POST", "/manager/login", json.dumps({"username": "guest", "password": "guest"}))))
    guest = {"Authorization": f"Bearer {login['token']}"}
    dry_runs = [replace(request, target=f"/manager/plan{request.target}") for request in requests if request.method == "POST"]
    logouts_last = sorted([*dry_runs, *requests], key=lambda request: request.target.startswith("/manager/logout"))
    assert "/metrics" in probe(real, manager, requests, {})
    # A guest's login must not open the API port either.
    assert probe(real, (PUBLIC_NODE, 5001), requests, guest) <= {"/health", "/healthz", "/readyz"}
    assert {"/cluster/nodes", "/cluster/slots", "/metrics/app"} <= probe(real, manager, logouts_last, guest)


def probe_demo(real: RealData, requests: list[Request]) -> None:
    demo = (GATEWAY, 15172)
    login = body_of(call(demo, Request("POST", "/demo/login", json.dumps({"name": real.ann, "password": "guessed"}))))
    uid, token = login["uid"], login["token"]
    account = {"Authorization": f"Bearer {token}", "X-WK-Uid": uid, "X-WK-Device-Flag": "1"}
    own = demo_requests(real)
    # Any name logs in, to a demo account.
    assert probe(real, demo, [*requests, *own], {}) == {"/demo/login"}
    assert probe(real, demo, own, account | {"X-WK-Uid": real.ann}) == {"/demo/login"}
    assert "/demo/sync" in probe(real, demo, [*requests, *own], account)

    session = Session(GATEWAY, uid, token)
    assert session.is_connected
    text = {"type": 1, "content": "forged"}
    for channel in (real.bob, real.group, real.room, real.chats[2][0], f"{real.ann}|{DEMO_SUFFIX}", f"{real.bob}____cmd"):
        for kind in (1, 2, 3, 6, 8, 9, 10, 11):
            assert not session.send(channel, kind, text), (channel, kind)
            assert not session.send(channel, kind, text, is_command=True), (channel, kind)
    assert not session.succeeds("subscribe", {"subNo": "1", "channelId": real.room, "channelType": 9})
    real.assert_no_leak("a demo session", f"{uid} {real.room}", session.received)


def probe_logins(real: RealData) -> None:
    for uid in (real.ann, real.bot, f"{real.ann}___vstr", f"{real.ann}{DEMO_SUFFIX}", "stranger", "____system", "____manager"):
        for token in ("", "guessed"):
            session = Session(GATEWAY, uid, token)
            assert not session.is_connected, f"{uid} connects with the token {token!r}"
            real.assert_no_leak("a login", uid, session.received)


class BlankPage(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>foreign</title>")

    def log_message(self, *_: object, **__: object) -> None:
        """Keeps the output to the results."""


def probe_from_browser(folder: pathlib.Path, real: RealData, requests: list[Request]) -> None:
    """An employee's browser is inside the private network, so it also reaches the ports that are closed to the outside."""
    server = http.server.ThreadingHTTPServer(("0.0.0.0", FOREIGN_PORT), BlankPage)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    node = ADDRESSES["node1"]

    def fetch_from(page: str, base: str, requests: list[Request]) -> list[tuple[Request, Response]]:
        job = {"page": page, "base": base, "requests": [asdict(request) for request in requests],
               "names": {"foreign.example": INSIDE, "rebound.example": node}}
        chromium = {"JINDOU_CHROMIUM": shutil.which(CHROMIUM) or CHROMIUM}
        done = subprocess.run(["node", "foreign_page.js"], cwd=folder / "browser", env=os.environ | chromium, input=json.dumps(job),
                              check=True, stdout=subprocess.PIPE, text=True)
        return list(zip(requests, (Response(**response) for response in json.loads(done.stdout)), strict=True))

    # A page from loopback may read, which shows that the browser delivers these requests.
    history = [request for request in requests if request.target.startswith("/channel/messagesync")]
    assert real.number in fetch_from(f"http://localhost:{FOREIGN_PORT}/", API, history)[0][1].text

    foreign = f"http://foreign.example:{FOREIGN_PORT}/"
    for page, base in [(foreign, API), (foreign, f"http://{node}:5001"), (foreign, f"http://{node}:5300"),
                       ("http://rebound.example:5001/health", "")]:
        exchanges = fetch_from(page, base, requests)
        for request, response in exchanges:
            real.assert_no_leak((page, base, request), f"{request.target} {request.body}", response.text)
        real.assert_still_online()
        if not base:
            assert sum(response.status == 403 for _, response in exchanges) > len(requests) * 0.9


def deploy(folder: pathlib.Path, binary: pathlib.Path, files: Files) -> None:
    Network(ADDRESSES, TESTER)
    (folder / "resolv.conf").write_text(f"nameserver {INSIDE}\n")
    run("mount", "--bind", folder / "resolv.conf", "/etc/resolv.conf")
    for number, service in enumerate(files.nodes, 1):
        name = f"node{number}"
        host = Host(name, folder, ADDRESSES[name], *([PUBLIC_NODE] if number == 1 else []))
        host.start(binary, env=settings_of(service) | {"PATH": os.environ["PATH"], "WK_ROOTDIR": str(host.folder / "data")})
    for number in (1, 2, 3):
        eventually(f"node {number} is ready", lambda: ask(f"http://{ADDRESSES[f'node{number}']}:5001/readyz"))  # noqa: B023
    start_gateway(Host("gateway", folder, ADDRESSES["prometheus"], GATEWAY), files)
    eventually("the gateway answers", lambda: backend("/health"))


def hiding_addresses(files: Files) -> Files:
    return replace(files, nginx=re.sub(r"^ *(proxy_set_header|proxy_protocol) .*$", "", files.nginx, flags=re.MULTILINE))


def check(folder: pathlib.Path, binary: pathlib.Path, files: Files) -> None:
    deploy(folder, binary, files)
    real = RealData(log_in_as_operator(binary))
    before, requests = real.state(), api_requests(real)
    eventually("Prometheus has metrics of each node", metrics_arrive)

    probe_logins(real)
    print("passed: nobody connects without a token")
    probe_manager(real, [*requests, *listings(requests)])
    print("passed: the manager and the API reveal nothing to a stranger or a guest")
    probe_demo(real, requests)
    print("passed: the demo reaches no real user")
    probe_from_browser(folder, real, requests)
    print("passed: foreign pages read nothing")

    after = real.state()
    assert after == before, {name: (before[name], after[name]) for name in before if before[name] != after[name]}
    real.assert_still_online()
    print("passed: nothing real has changed")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path)
    parser.add_argument("--guide", type=pathlib.Path)
    args = parser.parse_args()
    files = of_the_guide(args.guide.read_text()) if args.guide else hiding_addresses(of_ours())
    return in_namespaces(lambda folder: check(folder, args.binary.resolve(), files))


if __name__ == "__main__":
    sys.exit(main())
