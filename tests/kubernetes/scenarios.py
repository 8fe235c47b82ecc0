"""The procedures of docs/operate/kubernetes.md. Each scenario continues from the state that the previous one leaves."""
import base64
import http.client
import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from control_plane import CORE, NAMESPACE, ZONE, ApiError, certificate, exchange
from kubelet import Pod
from machine import eventually, run
from release import CHANNELS, CHART, IMAGE, REPOSITORY, SECRETS, Release

MONITORING = "--set=serviceMonitor.enabled=true,prometheusRule.enabled=true"
BACKUP_VOLUME = (
    '--set-json=extraVolumes=[{"name":"backup","persistentVolumeClaim":{"claimName":"backup"}}]',
    '--set-json=extraVolumeMounts=[{"name":"backup","mountPath":"/backup"}]',
)


def uses_io_uring(pod: Pod) -> bool:
    return any("io_uring" in os.path.realpath(descriptor) for descriptor in Path(f"/proc/{pod.pid()}/fd").iterdir())


def evict(pod: Pod) -> bool:
    """Returns whether the disruption budget allowed the eviction."""
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name}}
    try:
        pod.api.call("POST", f"{CORE}/pods/{pod.name}/eviction", eviction)
    except ApiError as error:
        assert error.status == 429, error
        return False
    return True


def replacement(old: Pod, release: Release) -> Pod:
    """Waits for the pod that replaces a deleted one to become ready."""
    eventually(f"replacement of {old.name}", lambda: (new := release.kubelet.pods[old.name]) is not old and new.ready, 300)
    return release.kubelet.pods[old.name]


@contextmanager
def slow_catch_up(old: Pod, release: Release) -> Iterator[None]:
    """Throttles a pod's replacement so that 24 MB cannot arrive in time, and checks that it stays unready."""
    release.kubelet.throttle = True
    yield
    eventually("catch-up", lambda: (new := release.kubelet.pods[old.name]) is not old and new.probe_output)
    release.kubelet.throttle = False
    pod = release.kubelet.pods[old.name]
    for _ in range(15):
        time.sleep(1)
        assert not pod.ready
    assert not evict(release.pod(2))
    run("tc", "qdisc", "delete", "dev", pod.host.name, "root")


def connect_clients(release: Release, schemes: tuple[str, str], *options: str) -> None:
    """Sends over TCP and WebSocket, to the ports that the client Service targets."""
    for scheme, name in zip(schemes, ("tcp", "websocket"), strict=True):
        _, port = release.endpoints("", name)[0]
        target = f"{scheme}://{release.name}-2.{release.name}-peers.{NAMESPACE}.svc.cluster.local:{port}"
        release.pod(1).execute("jindou", "bench", "send", f"--target={target}", f"--manager-token={SECRETS['manager-token']}",
                               "--register", "--token=test", "--connections=4", "--rate=50", "--warmup=0s", "--duration=1s", *options)


def validate_values(release: Release) -> None:
    run("helm", "lint", "--strict", CHART, IMAGE)
    version = run(release.kubelet.image / "usr/local/bin/jindou", "--version").split()[1]
    assert f"appVersion: {version}\n" in run("helm", "show", "chart", CHART)
    manifests = run("helm", "template", "x" * 45, CHART, IMAGE, "--values", Path(__file__).with_name("optional-values.yaml"))
    subprocess.run(["kubectl", "create", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "--filename=-"],
                   input=manifests, text=True, stdout=subprocess.DEVNULL, check=True)
    Release(release.kubelet, "x" * 46).assert_rejected("shorter release name")
    release.assert_rejected("image.repository is required", "--set=image.repository=")
    release.assert_rejected("replicaCount", "--set=replicaCount=5")
    release.assert_rejected("plaintext", "--set=service.type=LoadBalancer")
    release.assert_rejected("requires replicas=1", "--set=restore.from=/backup")
    release.assert_rejected("readiness probe", "--set=secret.files.WK_MANAGERTOKEN_FILE=null")
    release.assert_rejected("requires serviceMonitor", "--set=prometheusRule.enabled=true")
    release.assert_rejected("no alert is named Typo", MONITORING, "--set=prometheusRule.omit={Typo}")
    release.assert_rejected("config.clientApi.deviceFlags", "--set=clientApi.enabled=true")
    client_api = "--set=clientApi.enabled=true,config.clientApi.deviceFlags=0"
    assert "http://:5002" in run("helm", "template", CHART, IMAGE, client_api)
    assert "https://:5002" in run("helm", "template", CHART, IMAGE, client_api, "--set=tls.clientSecret=tls")
    assert "5002" not in run("helm", "template", CHART, IMAGE, "--set=clientApi=null")
    # After `--reuse-values`, a release of an earlier chart lacks the newer values.
    assert "WK_CLUSTER_ZONE" in run("helm", "template", CHART, IMAGE, "--set=zones=null,prometheusRule=null")
    assert ZONE not in run("helm", "template", CHART, IMAGE, "--set=zones.enabled=false")


def install(release: Release) -> None:
    """Creates the Secret with the manual's commands."""
    manual = (REPOSITORY / "docs/operate/kubernetes.md").read_text()
    subprocess.run(["sh", "-ec", manual.split("```sh\n")[1].partition("\n\n")[0]], cwd=release.api.directory, check=True)
    SECRETS.update({file.name: file.read_text() for file in (release.api.directory / "secrets").iterdir()})
    release.apply("--wait", MONITORING)
    for channel in CHANNELS:
        release.request("/channel", {"channel_id": channel, "channel_type": 2, "subscribers": ["u1", "u2"]})
    for _ in CHANNELS:
        release.send()
    release.verify(3)
    connect_clients(release, ("tcp", "ws"))
    assert not uses_io_uring(release.pod(1))
    manager = http.client.HTTPConnection(*release.endpoints("-api", "manager")[0])
    assert "token" in exchange(manager, "POST", "/manager/login", {"username": "admin", "password": SECRETS["users"].split(":")[1]}, {})


def scrape(release: Release) -> None:
    """Follows the ServiceMonitor to its targets and credentials."""
    monitor = json.loads(run("kubectl", "get", "servicemonitor", release.name, "--output=json"))["spec"]
    selector = ",".join(f"{key}={value}" for key, value in monitor["selector"]["matchLabels"].items())
    (service,) = release.api.call("GET", f"{CORE}/services?labelSelector={selector}")["items"]
    (endpoint,) = monitor["endpoints"]
    credentials = endpoint["authorization"]["credentials"]
    targets = release.kubelet.endpoints[service["metadata"]["name"], endpoint["port"]]
    assert (len(targets), credentials["name"]) == (3, release.name)
    for target in targets:
        headers = {"Authorization": f"Bearer {SECRETS[credentials['key']]}"}
        assert "jindou_healthy 1" in exchange(http.client.HTTPConnection(*target), "GET", endpoint["path"], None, headers)


def alert_rules(release: Release) -> None:
    """The installed rules fire for this release's job, and for no other."""
    rules = json.loads(run("kubectl", "get", "prometheusrule", release.name, "--output=json"))["spec"]
    job = f"{NAMESPACE}/{release.name}"
    for rule in (rule for group in rules["groups"] for rule in group["rules"]):
        assert len(re.findall(r"\b(?:jindou_|process_|up{)", rule["expr"])) == rule["expr"].count(f'job="{job}"') > 0, rule
    series = [{"series": f'jindou_healthy{{job="{name}",namespace="{NAMESPACE}"}}', "values": "0x5"} for name in (job, "other/jindou")]
    series += [{"series": f'up{{job="{job}",namespace="{NAMESPACE}"}}', "values": "1 stale"}, {"series": 'up{job="other/jindou"}', "values": "1x5"}]
    firing = [{"labels": f'{{alertname="{name}",job="{job}"}}', "value": 1} for name in ("NodeUnhealthy", "NoTargets")]
    query = {"expr": 'count by (alertname, job) (ALERTS{alertstate="firing"})', "eval_time": "5m", "exp_samples": firing}
    tests = {"rule_files": ["rules.json"], "tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [query]}]}
    (release.api.directory / "rules.json").write_text(json.dumps(rules))
    (release.api.directory / "tests.json").write_text(json.dumps(tests))
    run("promtool", "test", "rules", release.api.directory / "tests.json")


def zones(release: Release) -> None:
    """Each node reports the zone of its host."""
    hosts = {node: release.api.call("GET", f"/api/v1/nodes/{release.pod(node).spec['nodeName']}") for node in (1, 2, 3)}
    expected = {node: host["metadata"]["labels"][ZONE] for node, host in hosts.items()}
    eventually("zone labels", lambda: {node["id"]: node.get("zone") for node in release.request("/cluster/info")["nodes"]} == expected)
    assert "1 node or 1 zone" in release.cluster("status")


def rolling_update(release: Release) -> None:
    old = release.kubelet.pods
    with release.traffic():
        release.apply("--set=config.external.tcpAddr=chat.example.com:5100")
    assert [pod.exit_codes for pod in old.values()] == [[0]] * 3
    assert {release.request("/route")["tcp_addr"] for _ in old} == {"chat.example.com:5100"}
    release.verify(3)


def reschedule(release: Release) -> None:
    """Drains a host while no other is free, and then adds hosts."""
    old = release.pod(1)
    with release.traffic():
        run("kubectl", "drain", old.spec["nodeName"], "--delete-emptydir-data", "--timeout=120s")
        eventually("anti-affinity", lambda: "anti-affinity" in str(release.api.call("GET", f"{CORE}/pods/{old.name}")["status"]))
        assert not evict(release.pod(2))

    # A container that crashes meanwhile must become ready without the missing node.
    crashed = release.pod(2)
    os.kill(crashed.pid(), signal.SIGKILL)
    eventually("container restart", lambda: crashed.exit_codes and not crashed.ready)
    eventually("readiness with one node down", lambda: crashed.ready and len(release.endpoints("-api", "api")) == 2)

    for _ in range(400):
        payload = base64.b64encode(os.urandom(60_000)).decode()
        release.request("/message/send", {"from_uid": "u1", "channel_id": "u2", "channel_type": 1, "payload": payload})
    with slow_catch_up(old, release):
        for number in (4, 5, 6):
            release.api.add_host(number)
    with release.traffic():
        assert replacement(old, release).spec["nodeName"] != old.spec["nodeName"]
    release.verify(3)


def replace_volume(release: Release) -> None:
    """Evicts another pod as soon as the budget allows, by which time the empty node must be a voter again."""
    emptied, other = release.pod(1), release.pod(2)
    with slow_catch_up(emptied, release):
        run("kubectl", "delete", f"pvc/data-{emptied.name}", f"pod/{emptied.name}")
    with release.traffic():
        eventually("eviction", lambda: evict(other), 300)
        slots = release.request("/cluster/info")["slots"]
        assert all(1 in slot["replicas"] and 1 not in slot.get("empty", []) for slot in slots), slots
        assert "joined the cluster" in replacement(emptied, release).host.log.read_text()
        replacement(other, release)
    release.verify(3)


def scale_up(release: Release) -> None:
    old = release.kubelet.pods
    with release.traffic():
        release.apply("--set=replicas=5")
        release.cluster("wait")
    assert not any(pod.deleted.is_set() for pod in old.values())
    assert {len(slot["replicas"]) for slot in release.request("/cluster/info")["slots"]} == {5}
    release.verify(5)


def scale_down(release: Release) -> None:
    release.assert_rejected("cluster remove 4", "--set=replicas=3")
    with release.traffic():
        for node in (5, 4):
            release.pod(node).execute("touch", "/tmp/unready")
            run("kubectl", "wait", "--for=condition=Ready=false", f"pod/{release.name}-{node}")
            release.cluster("remove", str(node))
        release.apply("--set=replicas=3,removedNodes={4,5}")
    run("kubectl", "delete", "pvc", f"data-{release.name}-4", f"data-{release.name}-5")
    release.assert_rejected("includes removed node 4", "--set=replicas=5")
    release.verify(3)


def reinstall_with_tls_and_io_uring(release: Release) -> None:
    """The volumes outlive the release, and all addresses change at once."""
    release.uninstall()
    ca, ca_key = certificate(release.api.directory / "ca")
    cert, key = certificate(release.api.directory / "nodes", "-CA", ca, "-CAkey", ca_key, "-addext", "basicConstraints=CA:FALSE",
                            "-addext", f"subjectAltName=DNS:*.{release.name}-peers.{NAMESPACE}.svc.cluster.local",
                            "-addext", "extendedKeyUsage=serverAuth,clientAuth")
    run("kubectl", "create", "secret", "generic", "tls", f"--from-file=tls.crt={cert},tls.key={key},ca.crt={ca}")
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    release.api.call("POST", f"{CORE}/persistentvolumeclaims", {"metadata": {"name": "backup"}, "spec": claim})
    release.apply("--set=tls.clientSecret=tls,tls.clusterSecret=tls", *BACKUP_VOLUME,
                  "--set=seccompProfile.type=Localhost,seccompProfile.localhostProfile=jindou.json,config.driver=io_uring")
    assert uses_io_uring(release.pod(1))
    connect_clients(release, ("tls", "wss"), "--ca=/etc/jindou/client-tls/ca.crt")
    release.verify(3)


def back_up_and_restore(release: Release) -> None:
    release.pod(1).execute("jindou", "--config=/etc/jindou/config/wk.yaml", "backup", "create", "--to=/backup/chat")
    release.uninstall()
    restored = Release(release.kubelet, "jindou-restored")
    restored.acknowledged = release.acknowledged
    restored.apply(f"--set=secret.name={release.name},replicas=1,restore.from=/backup/chat", *BACKUP_VOLUME)
    restored.send()
    # The init container runs again, and must keep the newer message.
    first = restored.pod(1)
    run("kubectl", "delete", "pod", first.name)
    replacement(first, restored)
    restored.apply("--set=restore.from=")
    restored.apply("--set=replicas=3")
    restored.verify(3)


SCENARIOS = (validate_values, install, scrape, alert_rules, zones, rolling_update, reschedule, replace_volume, scale_up, scale_down,
             reinstall_with_tls_and_io_uring, back_up_and_restore)
