"""Stands in for the kubelets and cluster DNS: runs each scheduled pod in its own namespaces, as the API server describes it."""
import base64
import http.client
import json
import os
import re
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

from control_plane import CORE, NAMESPACE, ControlPlane, Json, exchange
from machine import INSIDE, Host, Network, run

CONFINE = (sys.executable, "-S", str(Path(__file__).with_name("confine.py")))
SUBNET = INSIDE.rpartition(".")[0]


class Pod:
    """One pod, from its volumes to its termination. Every pod gets a new address."""

    def __init__(self, api: ControlPlane, image: Path, manifest: Json, number: int) -> None:
        self.api, self.image = api, image
        self.metadata, self.spec = manifest["metadata"], manifest["spec"]
        (self.container,) = self.spec["containers"]
        self.name: str = self.metadata["name"]
        self.address = f"{SUBNET}.{number}"
        self.host = Host(f"pod{number}", api.directory, self.address)
        self.runtime_spec = self.host.folder / "container.json"
        self.deleted = threading.Event()
        self.ready = False
        self.probe_output = ""
        self.exit_codes: list[int] = []

    def volume(self, volume: Json) -> Path:
        path: Path = self.host.folder / volume["name"]
        files: dict[str, bytes] = {}
        if source := volume.get("persistentVolumeClaim"):
            name = self.api.call("GET", f"{CORE}/persistentvolumeclaims/{source['claimName']}")["spec"]["volumeName"]
            path = Path(self.api.call("GET", f"/api/v1/persistentvolumes/{name}")["spec"]["hostPath"]["path"])
        elif source := volume.get("configMap"):
            files = {key: text.encode() for key, text in self.api.call("GET", f"{CORE}/configmaps/{source['name']}")["data"].items()}
        elif source := volume.get("secret"):
            data = self.api.call("GET", f"{CORE}/secrets/{source['secretName']}")["data"]
            files = {key: base64.b64decode(text) for key, text in data.items()}
        else:
            source = volume["emptyDir"]
        path.mkdir(exist_ok=True)
        os.chown(path, 0, self.spec["securityContext"]["fsGroup"])
        path.chmod(0o2775)
        for key, content in files.items():
            (path / key).write_bytes(content)
            (path / key).chmod(source["defaultMode"])
        return path

    def environment(self, container: Json) -> dict[str, str]:
        fields = {"metadata.name": self.name} | {f"metadata.labels['{key}']": value for key, value in self.metadata["labels"].items()}
        env = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"}
        for variable in container["env"]:
            if "value" in variable:
                value = re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], variable["value"])
            elif reference := variable["valueFrom"].get("configMapKeyRef"):
                value = self.api.call("GET", f"{CORE}/configmaps/{reference['name']}")["data"][reference["key"]]
            else:
                value = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            env[variable["name"]] = value
        return env

    def start(self, container: Json, volumes: dict[str, Path]) -> None:
        root = str(self.image)
        mounts = [["-o", "bind,ro", root, root], ["-t", "proc", "proc", f"{root}/proc"], ["--rbind", "/dev", f"{root}/dev"]]
        for mount in container["volumeMounts"]:
            target = root + mount["mountPath"]
            os.makedirs(target, exist_ok=True)
            mounts.append(["-o", "bind,ro" if mount.get("readOnly") else "bind", str(volumes[mount["name"]]), target])
        spec = {"root": root, "mounts": mounts, "env": self.environment(container), "security": self.spec["securityContext"]}
        self.runtime_spec.write_text(json.dumps(spec))
        command = [*container["command"], *container.get("args", [])]
        self.process = self.host.start("unshare", "--mount", "--pid", "--fork", *CONFINE, self.runtime_spec, *command)

    def pid(self) -> int:
        """The container's first process."""
        children = subprocess.run(["pgrep", "-P", str(self.process.pid)], capture_output=True, check=False).stdout
        if not children:
            raise ProcessLookupError(f"{self.name} is not running")
        return int(children)

    def execute(self, *command: str, timeout: float = 400) -> str:
        """The equivalent of `kubectl exec`. Raises OSError if the command fails."""
        enter = ["nsenter", f"--target={self.pid()}", "--mount", "--net", "--pid", *CONFINE, str(self.runtime_spec)]
        result = subprocess.run([*enter, *command], capture_output=True, text=True, timeout=timeout, check=False)
        if result.returncode:
            raise OSError(f"{self.name}: {' '.join(command)}: {result.stdout}{result.stderr}")
        return result.stdout

    def probe(self, probe: Json) -> bool:
        try:
            if "exec" in probe:
                self.execute(*probe["exec"]["command"], timeout=probe["timeoutSeconds"])
            else:
                (port,) = (port["containerPort"] for port in self.container["ports"] if port["name"] == probe["httpGet"]["port"])
                exchange(http.client.HTTPConnection(self.address, port, probe["timeoutSeconds"]), "GET", probe["httpGet"]["path"], None, {})
        except (OSError, subprocess.TimeoutExpired) as error:
            self.probe_output = str(error).strip()
            with self.host.log.open("a") as log:
                print("probe failed:", self.probe_output, file=log)
            return False
        return True

    def report(self, ready: bool) -> None:
        self.ready = ready
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
        status = {"phase": "Running", "podIP": self.address, "podIPs": [{"ip": self.address}], "conditions": [condition]}
        self.api.call("PATCH", f"{CORE}/pods/{self.name}/status", {"status": status})

    def monitor(self) -> None:
        """Runs the probes until the container exits or the pod is deleted. No scenario should fail a liveness probe."""
        due, failures = {"startupProbe": 0.0}, dict[str, int]()
        while not self.deleted.wait(0.2) and self.process.poll() is None:
            for kind in [kind for kind, at in due.items() if at <= time.monotonic()]:
                probe = self.container[kind]
                due[kind] = time.monotonic() + probe["periodSeconds"]
                passed = self.probe(probe)
                failures[kind] = 0 if passed else failures.get(kind, 0) + 1
                failed = failures[kind] >= probe["failureThreshold"]
                assert kind == "readinessProbe" or not failed, f"{self.name}: {kind}: {self.probe_output}"
                if kind == "startupProbe" and passed:
                    due = {"livenessProbe": 0.0, "readinessProbe": 0.0}
                elif kind == "readinessProbe" and (failed if self.ready else passed):
                    self.report(passed)

    def supervise(self) -> None:
        volumes = {volume["name"]: self.volume(volume) for volume in self.spec["volumes"]}
        for container in self.spec.get("initContainers", []):
            self.start(container, volumes)
            assert self.process.wait() == 0, self.host.log.read_text()
        self.report(False)
        while not self.deleted.wait(1):
            self.start(self.container, volumes)
            self.monitor()
            deadline = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
            if self.process.poll() is None:
                self.execute(*self.container["lifecycle"]["preStop"]["exec"]["command"])
                os.kill(self.pid(), signal.SIGTERM)
            self.exit_codes.append(self.process.wait(deadline - time.monotonic()))
            self.report(False)
        run("ip", "link", "delete", self.host.name)
        self.api.call("DELETE", f"{CORE}/pods/{self.name}", {"gracePeriodSeconds": 0})


class Kubelet:
    def __init__(self, api: ControlPlane, network: Network, image: Path) -> None:
        self.api, self.network, self.image = api, network, image
        # Every pod that has run, by UID.
        self.history: dict[str, Pod] = {}
        # The current pods by name, and the ready addresses by Service and port name.
        self.pods: dict[str, Pod] = {}
        self.endpoints: dict[tuple[str, str], list[tuple[str, int]]] = {}
        # Whether new pods receive only 1 MB/s.
        self.throttle = False
        for directory in ("proc", "dev"):
            (image / directory).mkdir(exist_ok=True)
        search = f"{NAMESPACE}.svc.cluster.local svc.cluster.local cluster.local"
        (image / "etc/resolv.conf").write_text(f"nameserver {INSIDE}\nsearch {search}\noptions ndots:5\n")
        (image / "etc/hosts").write_text("127.0.0.1 localhost\n")
        threading.Thread(target=self.poll, daemon=True).start()

    def poll(self) -> None:
        while True:
            self.sync_pods()
            self.sync_endpoints()
            time.sleep(0.5)

    def sync_pods(self) -> None:
        pods = {}
        for manifest in self.api.call("GET", f"{CORE}/pods?fieldSelector=spec.nodeName!=")["items"]:
            uid = manifest["metadata"]["uid"]
            if uid not in self.history:
                new = Pod(self.api, self.image, manifest, 10 + len(self.history))
                if self.throttle:
                    run("tc", "qdisc", "add", "dev", new.host.name, "root", "tbf", "rate", "8mbit", "burst", "32kb", "latency", "50ms")
                self.history = self.history | {uid: new}
                threading.Thread(target=new.supervise, daemon=True).start()
            pod = self.history[uid]
            pods[pod.name] = pod
            if "deletionTimestamp" in manifest["metadata"]:
                pod.deleted.set()
        self.pods = pods

    def sync_endpoints(self) -> None:
        names = {}
        endpoints: dict[tuple[str, str], list[tuple[str, int]]] = {}
        for item in self.api.call("GET", f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices")["items"]:
            service = item["metadata"]["labels"]["kubernetes.io/service-name"]
            for endpoint in item.get("endpoints") or []:
                if not endpoint["conditions"]["ready"]:
                    continue
                (address,) = endpoint["addresses"]
                if "hostname" in endpoint:
                    names[f"{endpoint['hostname']}.{service}.{NAMESPACE}.svc.cluster.local"] = address
                for port in item["ports"]:
                    endpoints.setdefault((service, port["name"]), []).append((address, port["port"]))
        self.network.names, self.endpoints = names, endpoints
