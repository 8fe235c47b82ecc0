#!/usr/bin/env python3
"""Starts a node on loopback and fuzzes its client API with Schemathesis (see requirements.txt)."""

import argparse
import re
import secrets
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from chats import GROUPS, request, send

sys.path.append(str(Path(__file__).resolve().parents[2] / "bench"))
import launch

HOST = "127.0.0.1"
# Bodies are parsed as leniently as in Go, and a valid body may name a missing message, so neither
# negative_data_rejection nor positive_data_acceptance applies.
CHECKS = (
    "not_a_server_error,status_code_conformance,content_type_conformance,response_headers_conformance,response_schema_conformance,"
    "ignored_auth"
)


def populate(api: str, token: str) -> None:
    request(f"{api}/user/token", {"uid": "u1", "token": token, "device_flag": 1})
    for group, members in GROUPS.items():
        channel = {"channel_id": group, "channel_type": 2}
        request(f"{api}/channel", channel | {"subscribers": members})
        for uid in members * 4:
            send(api, channel, uid)


def private_state(api: str) -> list[Any]:
    body = {"login_uid": "u2", "channel_id": "private", "channel_type": 2, "limit": 100}
    return [request(f"{api}{path}", body) for path in ("/channel/messagesync", "/message/extra/sync", "/reaction/sync")]


def check_depth(manager: str) -> None:
    """Prints each route's statuses. A route that never succeeded was not tested beyond its validation."""
    statuses: dict[str, dict[str, int]] = {}
    pattern = r'jindou_client_api_requests_total\{.*route="(/.*?)",status="(\d+)".*\} (\d+)'
    for route, status, count in re.findall(pattern, launch.get(f"{manager}/metrics")):
        statuses.setdefault(route, {})[status] = int(count)
    for path, own in statuses.items():
        print(path, own)
    assert statuses and all("200" in own for own in statuses.values()), "a route never succeeded"


def fuzz(api: str, client_api: str, directory: Path, options: list[str]) -> int:
    token = secrets.token_hex(16)
    populate(api, token)
    (directory / "openapi.json").write_text(launch.get(f"{client_api}/openapi.json"))
    before = private_state(api)
    command = [str(Path(sys.executable).with_name("schemathesis")), "run", "openapi.json", "--url", client_api, "--checks", CHECKS]
    command += ["-H", f"Authorization: Bearer {token}", "-H", "X-WK-Uid: u1", "-H", "X-WK-Device-Flag: 1", *options]
    hooks = {"PYTHONPATH": str(Path(__file__).resolve().parent), "SCHEMATHESIS_HOOKS": "hooks", "BACKEND_API": api}
    status = subprocess.run(command, cwd=directory, env=hooks | {"NO_PROXY": HOST}, check=False).returncode
    assert private_state(api) == before, "a user changed a group without being a member"
    return status


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the server binary")
    parser.add_argument("--seconds", type=int, default=600)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(1 << 32))
    args = parser.parse_args()
    client_api = f"http://{HOST}:{launch.free_ports(1)[0]}"
    settings = {"WK_CLIENTAPI_ADDR": client_api, "WK_TOKENAUTHON": "true", "WK_CLIENTAPI_DEVICEFLAGS": "1", "WK_CLIENTAPI_RATEMAX": "10000"}
    start = launch.prepare(launch.Server([str(args.binary.resolve())]), settings=settings)
    api, manager = (f"http://{start.nodes[0].settings[name]}" for name in ("WK_HTTPADDR", "WK_MANAGER_ADDR"))
    with tempfile.TemporaryDirectory() as name, launch.serving(start, launch.CPUS, settle=0, logs=Path(name)) as running:
        try:
            status = fuzz(api, client_api, Path(name), [f"--max-time={args.seconds}", f"--seed={args.seed}"])
            check_depth(manager)
        finally:
            panics = [line for line in Path(name, "node-1.log").read_text(errors="replace").splitlines() if "panicked" in line]
            assert not panics, panics
            assert not launch.has_one_ended(running.processes), "the node exited"
    sys.exit(status)


if __name__ == "__main__":
    main()
