"""A Helm release as its operator and a backend see it."""
import http.client
import json
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from control_plane import NAMESPACE, Json, exchange
from kubelet import Kubelet, Pod
from machine import eventually, run

REPOSITORY = Path(__file__).resolve().parents[2]
CHART = REPOSITORY / "deploy/helm/jindou"
IMAGE = "--set=image.repository=registry.example.com/jindou"
# The contents of the Secret, once it has been created.
SECRETS: dict[str, str] = {}
CHANNELS = [f"group{number}" for number in range(32)]


class Release:
    def __init__(self, kubelet: Kubelet, name: str) -> None:
        self.kubelet, self.api, self.name = kubelet, kubelet.api, name
        self.acknowledged: dict[str, list[str]] = {channel: [] for channel in CHANNELS}
        self.requests = 0

    def helm_command(self, *options: str) -> list[str]:
        return ["helm", "upgrade", "--install", "--reuse-values", self.name, str(CHART), IMAGE, *options]

    def apply(self, *options: str) -> None:
        run(*self.helm_command(*options))
        self.wait()

    def assert_rejected(self, message: str, *options: str) -> None:
        result = subprocess.run(self.helm_command(*options), capture_output=True, text=True, check=False)
        assert result.returncode and message in result.stderr, result

    def wait(self) -> None:
        """Waits until every pod is up to date and receives traffic."""
        def is_complete() -> bool:
            time.sleep(0.5)
            stateful_set = self.api.call("GET", f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{self.name}")
            status = stateful_set["status"]
            assert not (unready := {pod.name: pod.probe_output for pod in self.kubelet.pods.values() if not pod.ready}), unready
            counts = {status["replicas"], status["updatedReplicas"], status["readyReplicas"], len(self.endpoints("-api", "api"))}
            return counts == {stateful_set["spec"]["replicas"]} and status["observedGeneration"] == stateful_set["metadata"]["generation"]

        eventually("rollout", is_complete, 400)

    def uninstall(self) -> None:
        run("helm", "uninstall", self.name)
        eventually("pod deletion", lambda: not self.kubelet.pods)

    def pod(self, node: int) -> Pod:
        return self.kubelet.pods[f"{self.name}-{node}"]

    def cluster(self, *command: str) -> str:
        return self.pod(1).execute("jindou", "cluster", *command)

    def endpoints(self, service_suffix: str, port: str) -> list[tuple[str, int]]:
        return self.kubelet.endpoints.get((self.name + service_suffix, port), [])

    def request(self, path: str, body: Json | None = None) -> Json:
        """Calls the HTTP API, round-robin over its Service's endpoints."""
        endpoints = self.endpoints("-api", "api")
        assert endpoints, "the API Service has no endpoints"
        self.requests += 1
        connection = http.client.HTTPConnection(*endpoints[self.requests % len(endpoints)], timeout=15)
        return dict(json.loads(exchange(connection, "POST" if body else "GET", path, body, {"token": SECRETS["manager-token"]})))

    def send(self) -> None:
        """Sends one message, without a retry."""
        channel = CHANNELS[self.requests % len(CHANNELS)]
        response = self.request("/message/send", {"from_uid": "u1", "channel_id": channel, "channel_type": 2, "payload": "aGk="})
        self.acknowledged[channel].append(response["data"]["client_msg_no"])

    @contextmanager
    def traffic(self) -> Iterator[None]:
        """Sends continuously. A failed send ends the check."""
        stop = threading.Event()

        def send() -> None:
            while not stop.wait(0.05):
                self.send()

        sender = threading.Thread(target=send, daemon=True)
        sender.start()
        yield
        stop.set()
        sender.join()

    def verify(self, nodes: int) -> None:
        """Checks the membership, and that each history is exactly the acknowledged messages."""
        if nodes >= 3:
            self.cluster("wait", "--stable=3")
            self.cluster("verify")
        members = {node["id"]: node["clusterAddr"].partition(".")[0] for node in self.request("/cluster/info")["nodes"]}
        assert members == {node: f"{self.name}-{node}" for node in range(1, nodes + 1)}, members
        for channel, expected in self.acknowledged.items():
            page = self.request("/channel/messagesync", {"channel_id": channel, "channel_type": 2, "limit": 10000})
            assert expected and [message["client_msg_no"] for message in page["messages"]] == expected, channel
