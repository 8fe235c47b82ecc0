#!/usr/bin/env python3
"""Starts a node on loopback and fuzzes its client API with Schemathesis (see requirements.txt)."""

import argparse
import base64
import contextlib
import json
import secrets
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any

HOST = "127.0.0.1"
# In seconds.
START_TIMEOUT = 60
LISTENERS = {
    "WK_HTTPADDR": "",
    "WK_CLIENTAPI_ADDR": "http://",
    "WK_ADDR": "tcp://",
    "WK_WSADDR": "ws://",
    "WK_MANAGER_ADDR": "",
    "WK_DEMO_ADDR": "",
    "WK_CLUSTER_ADDR": "tcp://",
}
# Bodies are parsed as leniently as in Go, and a valid body may name a missing message, so neither
# negative_data_rejection nor positive_data_acceptance applies.
CHECKS = (
    "not_a_server_error,status_code_conformance,content_type_conformance,response_headers_conformance,response_schema_conformance,"
    "ignored_auth"
)
# The fuzzer's user, u1, is a member only of g1.
GROUPS = {"g1": ["u1", "u2"], "private": ["u2"]}


def request(url: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, data, timeout=10) as response:
        return json.load(response)


def free_addresses() -> dict[str, str]:
    with contextlib.ExitStack() as stack:
        sockets = {name: stack.enter_context(socket.create_server((HOST, 0))) for name in LISTENERS}
        return {name: f"{LISTENERS[name]}{HOST}:{listener.getsockname()[1]}" for name, listener in sockets.items()}


def wait_ready(node: subprocess.Popen[bytes], api: str) -> None:
    deadline = time.monotonic() + START_TIMEOUT
    while node.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            request(f"{api}/readyz")
            return
        time.sleep(0.1)
    sys.exit("the node did not start")


def populate(api: str, token: str) -> list[str]:
    """Creates the user, groups and messages. Returns the message IDs."""
    request(f"{api}/user/token", {"uid": "u1", "token": token, "device_flag": 1})
    payload = base64.b64encode(b'{"type":1,"content":"hello"}').decode()
    ids = []
    for group, members in GROUPS.items():
        channel = {"channel_id": group, "channel_type": 2}
        request(f"{api}/channel", channel | {"subscribers": members})
        for uid in members * 4:
            ids.append(str(request(f"{api}/message/send", channel | {"from_uid": uid, "payload": payload})["data"]["message_id"]))
    return ids


def add_known_values(document: Any, ids: list[str]) -> None:
    """Lets the fuzzer name existing channels and messages. Otherwise, almost every request ends with 403."""
    known = {"channel_id": [*GROUPS, "u2"], "channel_type": [2, 1], "message_id": ids, "message_ids": [[id] for id in ids]}
    for item in document["paths"].values():
        fields = item["post"]["requestBody"]["content"]["application/json"]["schema"]["properties"]
        for name in known.keys() & fields.keys():
            fields[name] = {"anyOf": [{"enum": known[name]}, fields[name]]}


def private_state(api: str) -> list[Any]:
    body = {"login_uid": "u2", "channel_id": "private", "channel_type": 2, "limit": 100}
    return [request(f"{api}{path}", body) for path in ("/channel/messagesync", "/message/extra/sync", "/reaction/sync")]


def fuzz(node: subprocess.Popen[bytes], addresses: dict[str, str], directory: Path, options: list[str]) -> int:
    api, client_api, token = f"http://{addresses['WK_HTTPADDR']}", addresses["WK_CLIENTAPI_ADDR"], secrets.token_hex(16)
    wait_ready(node, api)
    document = request(f"{client_api}/openapi.json")
    add_known_values(document, populate(api, token))
    (directory / "openapi.json").write_text(json.dumps(document))
    before = private_state(api)
    command = [str(Path(sys.executable).with_name("schemathesis")), "run", "openapi.json", "--url", client_api, "--checks", CHECKS]
    command += ["-H", f"Authorization: Bearer {token}", "-H", "X-WK-Uid: u1", "-H", "X-WK-Device-Flag: 1", *options]
    status = subprocess.run(command, cwd=directory, env={"NO_PROXY": HOST}, check=False).returncode
    assert node.poll() is None, "the node exited"
    assert private_state(api) == before, "a user changed a group without being a member"
    return status


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the server binary")
    parser.add_argument("--seconds", type=int, default=600)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(1 << 32))
    args = parser.parse_args()
    addresses = free_addresses()
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        settings = addresses | {
            "HOME": name,
            "WK_EXTERNAL_IP": HOST,
            "WK_TOKENAUTHON": "true",
            "WK_CLIENTAPI_DEVICEFLAGS": "1",
            "WK_CLIENTAPI_RATEMAX": "10000",
        }
        with (directory / "log").open("wb") as log:
            node = subprocess.Popen([args.binary.resolve()], cwd=directory, env=settings, stdout=log, stderr=log)
        try:
            status = fuzz(node, addresses, directory, [f"--max-time={args.seconds}", f"--seed={args.seed}"])
        finally:
            node.kill()
            node.wait()
            panics = [line for line in (directory / "log").read_text(errors="replace").splitlines() if "panicked" in line]
            assert not panics, panics
    sys.exit(status)


if __name__ == "__main__":
    main()
