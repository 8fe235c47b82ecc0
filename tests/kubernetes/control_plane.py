"""A real Kubernetes control plane without kubelets: etcd, the API server, the scheduler and the controllers."""
import http.client
import json
import os
import secrets
import ssl
import subprocess
from contextlib import closing
from pathlib import Path
from typing import Any

from machine import INSIDE, eventually, run

Json = dict[str, Any]
NAMESPACE = "chat"
ZONE = "topology.kubernetes.io/zone"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
# The node lifecycle controller is absent because the hosts send no heartbeats.
CONTROLLERS = "statefulset,disruption,endpointslice,persistentvolume-binder,pvc-protection,serviceaccount,garbagecollector"


class ApiError(OSError):
    def __init__(self, status: int, message: str) -> None:
        super().__init__(f"HTTP {status}: {message}")
        self.status = status


def exchange(connection: http.client.HTTPConnection, method: str, path: str, body: Json | None, headers: dict[str, str]) -> str:
    """Sends one request. Raises OSError unless it succeeds."""
    with closing(connection):
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        except http.client.HTTPException as error:
            raise OSError(repr(error)) from error
    if response.status >= 300:
        raise ApiError(response.status, f"{method} {path}: {text}")
    return text


def certificate(stem: Path, *options: str) -> tuple[str, str]:
    """Creates a certificate and its key, and returns their paths."""
    cert, key = f"{stem}.crt", f"{stem}.key"
    subprocess.run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={stem.name}",
                    "-out", cert, "-keyout", key, *options], check=True, capture_output=True)
    return cert, key


class ControlPlane:
    """Starts the servers and points helm and kubectl at them. They exit with the PID namespace."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.token = directory, secrets.token_hex()
        cert, key = certificate(directory / "apiserver", "-addext", "subjectAltName=IP:127.0.0.1")
        self.tls = ssl.create_default_context(cafile=cert)
        tokens, kubeconfig = directory / "tokens.csv", directory / "kubeconfig"
        tokens.write_text(f"{self.token},admin,admin,system:masters\n")
        kubeconfig.touch(0o600)
        kubeconfig.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": "https://127.0.0.1:6443", "certificate-authority": cert}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
        }))
        path = os.environ["PATH"]
        os.environ.clear()
        os.environ.update(PATH=path, HOME=str(directory), KUBECONFIG=str(kubeconfig))

        self.spawn("etcd", f"--data-dir={directory}/etcd", "--unsafe-no-fsync")
        self.spawn("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1", f"--advertise-address={INSIDE}",
                   f"--tls-cert-file={cert}", f"--tls-private-key-file={key}", f"--token-auth-file={tokens}",
                   f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}", "--service-account-issuer=test",
                   "--service-cluster-ip-range=10.96.0.0/24", "--disable-admission-plugins=TaintNodesByCondition",
                   "--feature-gates=PodTopologyLabelsAdmission=true")
        eventually("API server", lambda: self.call("GET", "/api/v1/namespaces/default/services/kubernetes"))
        common = (f"--kubeconfig={kubeconfig}", "--leader-elect=false", "--secure-port=0")
        self.spawn("kube-controller-manager", *common, f"--controllers={CONTROLLERS}", f"--flex-volume-plugin-dir={directory}/flex")
        self.spawn("kube-scheduler", *common)
        run("kubectl", "create", "namespace", NAMESPACE)
        run("kubectl", "label", "namespace", NAMESPACE, "pod-security.kubernetes.io/enforce=restricted")
        eventually("service account", lambda: self.call("GET", f"{CORE}/serviceaccounts/default"))

    def spawn(self, *command: str) -> None:
        with (self.directory / f"{command[0]}.log").open("wb") as log:
            subprocess.Popen(command, stdout=log, stderr=log)

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        content_type = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        connection = http.client.HTTPSConnection("127.0.0.1", 6443, context=self.tls, timeout=60)
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content_type}
        return dict(json.loads(exchange(connection, method, path, body, headers)))

    def add_host(self, number: int) -> None:
        """Hosts 1 to 3 are in different zones, and the others follow in turn."""
        name = f"host{number}"
        self.call("POST", "/api/v1/nodes", {
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, ZONE: f"zone{number % 3}"}},
            "status": {"capacity": {"cpu": "16", "memory": "64Gi", "pods": "110"}, "conditions": [{"type": "Ready", "status": "True"}]},
        })

    def add_volume(self, name: str) -> None:
        """Adds a volume that every host can mount, owned by root like a newly formatted disk."""
        path = self.directory / name
        (path / "lost+found").mkdir(0o700, parents=True)
        self.call("POST", "/api/v1/persistentvolumes", {
            "metadata": {"name": name},
            "spec": {"capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": str(path)}},
        })
