"""Tests backups against a real S3 server on loopback. Needs MinIO, or SeaweedFS and OpenSSL 3."""

import argparse
import json
import os
import re
import shutil
import signal
import tempfile
import time
from pathlib import Path

from servers import ACCESS_KEY, BUCKET, SECRET_KEY, MinIO, Node, SeaweedFS, wait_until

MANUAL, SCHEDULED = f"s3://{BUCKET}/site/manual", f"s3://{BUCKET}/site/scheduled"
CORRUPT, WRONG_KEY, UNAVAILABLE = 3, 4, 5
Server = SeaweedFS | MinIO


def restore(node: Node, name: str, options: str) -> list[tuple[int, int, str]]:
    target = Node(node.binary, node.directory.with_name(name), node.settings)
    target.run(f"restore {options}")
    with target.running():
        return target.messages()


def incremental_backups(node: Node, s3: Server) -> None:
    node.post("/channel", subscribers=["user"])
    first = node.send(200)
    full = node.run(f"backup create --to {MANUAL}")
    second = node.send(2)
    incremental = node.run(f"backup create --to {MANUAL} --s3-endpoint {s3.http}")
    assert incremental["parent"] == full["id"] and incremental["stored_bytes"] < full["stored_bytes"] * 0.03, (full, incremental)
    assert node.run(f"backup list --from {MANUAL}")["backups"] == [full, incremental]
    assert node.run(f"backup verify --from {MANUAL}")["backups"] == 2
    assert restore(node, "first", f"--from {MANUAL} --backup {full['id']}") == first
    assert restore(node, "second", f"--from {MANUAL}") == second


def wrong_settings(node: Node, s3: Server) -> None:
    listing = f"backup list --from {MANUAL}"
    assert "wrong encryption key" in node.run(listing, WRONG_KEY, WK_BACKUP_ENCRYPTIONKEY="another encryption key")
    assert "is encrypted" in node.run(listing, WRONG_KEY, WK_BACKUP_ENCRYPTIONKEY="")
    assert "SignatureDoesNotMatch" in node.run(listing, UNAVAILABLE, AWS_SECRET_ACCESS_KEY="wrong")
    assert not s3.ca_file or "UnknownIssuer" in node.run(listing, UNAVAILABLE, WK_BACKUP_S3_CAFILE="")
    assert "not a backup repository" in node.run(listing[:-1], UNAVAILABLE)
    assert "NoSuchBucket" in node.run("backup create --to s3://absent", UNAVAILABLE)
    assert "not empty" in node.run(f"backup create --to s3://{BUCKET}/foreign", UNAVAILABLE)
    assert s3.keys("foreign") == ["foreign/photo"]


def corrupt_and_missing_objects(node: Node, s3: Server) -> None:
    full = node.run(f"backup list --from {MANUAL}")["backups"][0]
    key = s3.keys(f"site/manual/data/{full['id']}")[-1]
    name, intact = key.removeprefix("site/manual/"), s3.file("GET", key)
    for method, body in (("PUT", intact[:-1]), ("DELETE", None)):
        s3.file(method, key, body)
        assert name in node.run(f"restore --from {MANUAL} --dir failed", CORRUPT)
        assert sorted(path.name for path in node.directory.glob("failed/**/*")) == ["LOCK", "restore.tmp"]
        assert name in node.run(f"backup verify --from {MANUAL}", CORRUPT)
        s3.file("PUT", key, intact)
        # This clears the loss that the failed verification has recorded.
        node.run(f"backup verify --from {MANUAL}")
    node.run(f"restore --from {MANUAL} --dir failed")


def paginated_prune(node: Node, s3: Server) -> None:
    # Prune spares new objects unless it knows their backup.
    leftovers, oldest = 1100, node.run(f"backup list --from {MANUAL}")["backups"][0]["id"]
    for number in range(leftovers):
        s3.file("PUT", f"site/manual/data/{oldest}/leftover.{number}", b"x")
    prune = f"backup prune --from {MANUAL} --keep 1"
    planned = node.run(f"{prune} --dry-run")
    assert len(planned["removed"]) == 1 and planned["objects"] >= leftovers, planned
    assert node.run(prune) == planned
    assert node.run(prune)["objects"] == 0
    assert restore(node, "pruned", f"--from {MANUAL}") == node.messages()


def object_lock(node: Node, s3: MinIO) -> None:
    s3.call("PUT", "/locked", headers={"x-amz-bucket-object-lock-enabled": "true"})
    rule = "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>"
    lock = f"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}</ObjectLockConfiguration>"
    s3.call("PUT", "/locked?object-lock", lock.encode())
    first = node.run("backup create --to s3://locked/site")
    messages = node.send(2)
    node.run("backup create --to s3://locked/site --full")
    assert len(node.run("backup prune --from s3://locked/site --keep 1")["removed"]) == 1
    versions = s3.call("GET", f"/locked?versions&prefix=site/data/{first['id']}/")
    assert b"<DeleteMarker>" in versions and b"<Version>" in versions, versions
    assert node.run("backup verify --from s3://locked/site")["backups"] == 1
    assert restore(node, "locked", "--from s3://locked/site") == messages


def full_bucket(node: Node, s3: MinIO) -> None:
    s3.call("PUT", "/small")
    quota = "/minio/admin/v3/set-bucket-quota?bucket=small"
    s3.call("PUT", quota, json.dumps({"quota": 100_000, "size": 100_000, "quotatype": "hard"}).encode())
    assert "the destination is full" in node.run("backup create --to s3://small", UNAVAILABLE)
    s3.call("PUT", quota, b"{}")
    node.run("backup create --to s3://small")


def temporary_credentials(node: Node, s3: MinIO) -> None:
    form = {"content-type": "application/x-www-form-urlencoded"}
    role = s3.call("POST", "/", b"Action=AssumeRole&Version=2011-06-15&DurationSeconds=900", form, "sts").decode()
    path = node.directory / "credentials.json"
    path.write_text(json.dumps({"Version": 1} | dict(re.findall(r"<(\w+)>([^<]+)</", role))))
    for setting in ({"WK_BACKUP_S3_CREDENTIALSFILE": str(path)}, {"WK_BACKUP_S3_CREDENTIALPROCESS": f"/bin/cat {path}"}):
        assert node.run(f"backup list --from {MANUAL}", 0, AWS_SECRET_ACCESS_KEY="wrong", **setting)["backups"]


def archive_through_outage(node: Node, server_pid: int) -> None:
    wait_until("the first backup", lambda: node.backup_status()["archived_ms"])
    before = node.send(2)
    # The next whole second, which passes before the next send.
    moment = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 1))
    os.kill(server_pid, signal.SIGSTOP)
    wait_until("the alert", lambda: node.backup_status()["error"])
    after, sent_ms = node.send(2), time.time() * 1000
    os.kill(server_pid, signal.SIGCONT)
    wait_until("the archive", lambda: node.backup_status()["archived_ms"] > sent_ms)
    wait_until("the end of the alert", lambda: not node.backup_status()["error"])
    assert restore(node, "before", f"--from {SCHEDULED} --at {moment}") == before
    assert restore(node, "after", f"--from {SCHEDULED}") == after
    node.run(f"backup verify --from {SCHEDULED}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jindou", type=Path, required=True, help="jindou binary")
    binaries = parser.add_mutually_exclusive_group(required=True)
    binaries.add_argument("--weed", type=Path, help="SeaweedFS binary")
    binaries.add_argument("--minio", type=Path, help="MinIO binary")
    args = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="jindou-s3-"))
    print(f"logs are kept in {directory} on failure", flush=True)
    # The servers must not inherit the user's AWS or proxy settings.
    for name in os.environ.keys() - {"PATH"}:
        del os.environ[name]
    s3: Server = (MinIO if args.minio else SeaweedFS)((args.minio or args.weed).resolve(), directory / "s3")
    settings = {
        "WK_BACKUP_ENCRYPTIONKEY": "the test encryption key",
        "WK_BACKUP_S3_CAFILE": str(s3.ca_file or ""),
        "AWS_ENDPOINT_URL": s3.endpoint,
        "AWS_ACCESS_KEY_ID": ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
    }
    node = Node(args.jindou.resolve(), directory / "node", settings)
    with s3.running() as server:
        with node.running():
            for scenario in (incremental_backups, wrong_settings, corrupt_and_missing_objects, paginated_prune):
                scenario(node, s3)
                print(f"{scenario.__name__}: ok", flush=True)
            if isinstance(s3, MinIO):
                for extra in (object_lock, full_bucket, temporary_credentials):
                    extra(node, s3)
                    print(f"{extra.__name__}: ok", flush=True)
        with node.running(WK_BACKUP_DESTINATION=SCHEDULED):
            archive_through_outage(node, server.pid)
            print("archive_through_outage: ok")
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
