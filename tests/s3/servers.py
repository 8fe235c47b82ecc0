"""Runs SeaweedFS, MinIO and Jindou on loopback ports."""

import base64
import contextlib
import hashlib
import hmac
import http.client
import json
import os
import re
import subprocess
import sys
import time
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "bench"))
import launch

HOST = "127.0.0.1"
TIMEOUT_S = 180
BUCKET, ACCESS_KEY, SECRET_KEY = "backups", "test-access-key", "test-secret-key"
MANAGER_TOKEN = "s3-test-manager-token"
CHANNEL = {"channel_id": "group", "channel_type": 2}


def request(port: int, method: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> bytes:
    with contextlib.closing(http.client.HTTPConnection(HOST, port, timeout=TIMEOUT_S)) as connection:
        connection.request(method, path, body, headers or {"token": MANAGER_TOKEN, "Accept": "application/json"})
        response = connection.getresponse()
        if response.status >= 300:
            raise OSError(f"{method} {path}: {response.status} {response.read()!r}")
        return response.read()


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if condition():
                return
        time.sleep(0.2)
    raise TimeoutError(f"timed out waiting for {what}")


class SeaweedFS:
    """An S3 server that checks signatures. Its filer API gives direct access to the objects."""

    LISTENERS = (*(f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")), "s3.port.https")

    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary, self.directory = binary, directory
        self.ports = dict(zip(self.LISTENERS, launch.free_ports(len(self.LISTENERS)), strict=True))
        self.http, self.endpoint = f"http://{HOST}:{self.ports['s3.port']}", f"https://{HOST}:{self.ports['s3.port.https']}"
        self.ca_file = directory / "ca.pem"
        directory.mkdir()
        identity = {"name": "test", "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]}
        (directory / "s3.json").write_text(json.dumps({"identities": [{**identity, "actions": ["Read", "Write", "List"]}]}))
        issued = f"-CA ca.pem -CAkey ca.key -addext subjectAltName=IP:{HOST} -addext basicConstraints=CA:FALSE"
        for name, options in (("ca", ""), ("server", issued)):
            command = f"openssl req -x509 -nodes -newkey rsa:2048 -subj /CN={name} -keyout {name}.key -out {name}.pem {options}"
            subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)

    @contextlib.contextmanager
    def running(self) -> Iterator[subprocess.Popen[bytes]]:
        options = f"""-dir=. -ip={HOST} -ip.bind={HOST} -master.telemetry=false -master.peers=none -master.volumeSizeLimitMB=64
            -volume.max=30 -filer.localSocket=filer.sock -s3 -s3.config=s3.json -s3.localSocket=s3.sock -s3.port.iceberg=0
            -s3.cert.file=server.pem -s3.key.file=server.key"""
        command = [str(self.binary), "-logtostderr", "server", *options.split(), *(f"-{name}={port}" for name, port in self.ports.items())]
        with launch.process(command, self.directory / "output.log", self.directory, {"HOME": str(self.directory)}) as child:
            wait_until("SeaweedFS", lambda: all(launch.is_ready(f"{HOST}:{self.ports[name]}") for name in ("s3.port", "s3.port.https")))
            wait_until("the bucket", lambda: self.file("PUT", "foreign/photo", b"photo"))
            yield child

    def file(self, method: str, key: str, body: bytes | None = None) -> bytes:
        return request(self.ports["filer.port"], method, f"/buckets/{BUCKET}/{key}", body)

    def keys(self, folder: str) -> list[str]:
        entries = json.loads(self.file("GET", f"{folder}/"))["Entries"]
        return [entry["FullPath"].removeprefix(f"/buckets/{BUCKET}/") for entry in entries]


class MinIO:
    """An S3 server without TLS, with object lock, quotas and temporary credentials."""

    ca_file = None

    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary, self.directory, self.port = binary, directory, launch.free_ports(1)[0]
        self.http = self.endpoint = f"http://{HOST}:{self.port}"
        directory.mkdir()

    @contextlib.contextmanager
    def running(self) -> Iterator[subprocess.Popen[bytes]]:
        env = {"HOME": str(self.directory), "MINIO_ROOT_USER": ACCESS_KEY, "MINIO_ROOT_PASSWORD": SECRET_KEY}
        env |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CALLHOME_ENABLE": "off"}
        command = [str(self.binary), "server", "data", "--address", f"{HOST}:{self.port}"]
        with launch.process(command, self.directory / "output.log", self.directory, env) as child:
            wait_until("the bucket", lambda: self.call("PUT", f"/{BUCKET}") == b"")
            self.file("PUT", "foreign/photo", b"photo")
            yield child

    def call(self, method: str, path: str, body: bytes = b"", headers: dict[str, str] | None = None, service: str = "s3") -> bytes:
        """Sends a request with Signature Version 4."""
        now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256(body).hexdigest()
        headers = {"host": f"{HOST}:{self.port}", "x-amz-content-sha256": digest, "x-amz-date": now} | (headers or {})
        headers["content-md5"] = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
        url, names, scope = urllib.parse.urlsplit(path), sorted(headers), f"{now[:8]}/us-east-1/{service}/aws4_request"
        query = urllib.parse.urlencode(sorted(urllib.parse.parse_qsl(url.query, keep_blank_values=True)))
        canonical = "\n".join([method, url.path, query, *(f"{name}:{headers[name]}" for name in names), "", ";".join(names), digest])
        key = f"AWS4{SECRET_KEY}".encode()
        for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"):
            key = hmac.digest(key, part.encode(), "sha256")
        signature = f"AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, SignedHeaders={';'.join(names)}, Signature={key.hex()}"
        return request(self.port, method, path, body, headers | {"authorization": signature})

    def file(self, method: str, key: str, body: bytes | None = None) -> bytes:
        return self.call(method, f"/{BUCKET}/{key}", body or b"")

    def keys(self, folder: str) -> list[str]:
        return re.findall("<Key>(.*?)</Key>", self.call("GET", f"/{BUCKET}?prefix={folder}/").decode())


class Node:
    """A single node, whose data outlasts its process."""

    def __init__(self, binary: Path, directory: Path, settings: dict[str, str]) -> None:
        self.binary, self.directory = binary, directory
        directory.mkdir()
        self.settings = settings | {"HOME": str(directory), "WK_ROOTDIR": str(directory / "root"), "WK_MANAGERTOKEN": MANAGER_TOKEN}
        self.prepare({})

    def prepare(self, settings: dict[str, str]) -> launch.Start:
        """Selects new ports, because io_uring releases a killed node's sockets asynchronously."""
        start = launch.prepare(launch.Server([str(self.binary)]), settings=self.settings | settings)
        (self.node,) = start.nodes
        return start

    @contextlib.contextmanager
    def running(self, **settings: str) -> Iterator[None]:
        with launch.serving(self.prepare(settings), launch.CPUS, settle=0, logs=self.directory, timeout=TIMEOUT_S):
            yield

    def run(self, line: str, status: int = 0, **settings: str) -> Any:
        """Checks a command's exit status. Returns its JSON result, or all its output if it failed."""
        command, env = [str(self.binary), *line.split(), "--json"], self.node.settings | settings
        done = subprocess.run(command, cwd=self.directory, env=env, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        output = done.stdout + done.stderr
        assert done.returncode == status, f"{line}: exit status {done.returncode}\n{output}"
        assert SECRET_KEY not in output and "X-Amz-Signature" not in output, output
        return output if status else json.loads(done.stdout)

    def post(self, path: str, **body: object) -> Any:
        return json.loads(request(self.node.port("http"), "POST", path, json.dumps(CHANNEL | body).encode()))

    def backup_status(self) -> Any:
        return json.loads(request(self.node.port("manager"), "GET", "/manager/backups"))

    def messages(self) -> list[tuple[int, int, str]]:
        page = self.post("/channel/messagesync", start_message_seq=1, pull_mode=1, limit=1000)
        return [(message["message_seq"], message["message_id"], message["payload"]) for message in page["messages"]]

    def send(self, count: int) -> list[tuple[int, int, str]]:
        """Stores incompressible messages and returns the whole history."""
        expected = len(self.messages()) + count
        for _ in range(count):
            self.post("/message/send", from_uid="user", payload=base64.b64encode(os.urandom(20_000)).decode())
        wait_until("the messages", lambda: len(self.messages()) == expected)
        return self.messages()
