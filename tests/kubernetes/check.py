#!/usr/bin/env python3
"""Tests the Helm chart against a real control plane, in namespaces without a route to any other network. See README.md."""
import argparse
import os
import shutil
import sys
import tempfile
import threading
import time
from pathlib import Path

from control_plane import ControlPlane
from kubelet import Kubelet
from machine import Network, alone, run
from release import REPOSITORY, Release
from scenarios import SCENARIOS

TOOLS = ("helm", "kubectl", "promtool", "etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "ip", "openssl", "pgrep", "apt-get")


def abort(failure: threading.ExceptHookArgs) -> None:
    """A failure on any thread ends the check."""
    threading.__excepthook__(failure)
    os._exit(1)


def check(directory: Path, crd: Path) -> None:
    threading.excepthook = abort
    network = Network({})
    api = ControlPlane(directory)
    print("Kubernetes", api.call("GET", "/version")["gitVersion"], "and Helm", run("helm", "version", "--short").strip(), flush=True)
    run("kubectl", "create", "--filename", crd)
    for number in (1, 2, 3):
        api.add_host(number)
    for number in range(12):
        api.add_volume(f"volume{number}")
    run("kubectl", "wait", "--for=condition=Established", "--filename", crd)
    release = Release(Kubelet(api, network, directory / "image"), "jindou")
    for scenario in SCENARIOS:
        start = time.monotonic()
        scenario(release)
        print(f"ok {scenario.__name__} ({time.monotonic() - start:.0f} s)", flush=True)
    crashes = [(pod.name, code) for pod in release.kubelet.history.values() for code in pod.exit_codes if code]
    assert len(crashes) == 1, f"only one container was killed: {crashes}"
    print(f"passed: {sum(map(len, release.acknowledged.values()))} messages, none failed, lost or duplicated")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the jindou executable")
    parser.add_argument("--crd", type=Path, default=Path(__file__).with_name("monitoring-crds.yaml"), help="the Prometheus Operator's CRDs")
    args = parser.parse_args()
    if directory := os.environ.get("JINDOU_ALONE"):
        check(Path(directory), args.crd)
        return
    if missing := [tool for tool in TOOLS if not shutil.which(tool)]:
        parser.error(f"not on PATH: {', '.join(missing)}")
    if os.geteuid() != 0:
        parser.error("creating namespaces requires root")
    if not args.binary.is_file():
        parser.error(f"{args.binary} is not a file")
    os.umask(0o022)
    directory = tempfile.mkdtemp(prefix="jindou-kubernetes-")
    run(REPOSITORY / "deploy/package/root.sh", args.binary, REPOSITORY / "LICENSE", f"{directory}/image")
    if alone(directory):
        sys.exit(f"FAILED; logs and volumes are in {directory}")
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
