"""Follows the manual's backup pages on an installed Debian package, and checks whose settings and user commands get.

Every `sh` block is run as written, by a user who has `sudo`. The test stands in for systemd, and only parses the
commands of blocks that name an S3 service.
"""
import contextlib
import ctypes
import json
import pathlib
import re
import shutil
import subprocess
from typing import TYPE_CHECKING

from machine import run

if TYPE_CHECKING:
    from install import Machine

MANUAL = pathlib.Path(__file__).parents[2] / "docs/operate"
# Each sequence starts without backups, and its later pages use those of the earlier ones.
PAGES = [["backups.md", "restore.md"], ["backup-destinations.md"]]
GROUP = {"channel_id": "kept", "channel_type": 2}
CLONE_NEWNET = 0x40000000
MESSAGE = "YmFja2VkIHVw"


class Operator:
    """A login on the machine, whose node has an ID and a manager token that only the service's settings name."""

    def __init__(self, machine: Machine) -> None:
        self.machine, self.root, self.running = machine, machine.root, contextlib.ExitStack()
        run("chroot", self.root, "useradd", "--create-home", "--uid=2000", "--user-group", "olga")
        (self.root / "etc/sudoers").write_text("Defaults !fqdn, !use_pty\nolga ALL=(ALL) NOPASSWD: ALL\n")
        (self.root / "etc/hosts").write_text(f"127.0.0.1 localhost {run('uname', '-n')}")
        machine.settings.write_text(machine.settings.read_text() + "WK_CLUSTER_NODEID=7\n")

    def shell(self, command: str, succeeds: bool = True) -> str:
        login = ["unshare", "--mount-proc", f"--root={self.root}", "--wd=/home/olga", "--setgid=2000", "--setuid=2000"]
        env = {"PATH": "/usr/local/bin:/usr/bin:/bin", "HOME": "/home/olga"}
        done = subprocess.run([*login, "bash", "-ec", command], env=env, check=False, text=True, timeout=120,
                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        assert (done.returncode == 0) == succeeds, f"{command}\nexit status {done.returncode}:\n{done.stdout}"
        return done.stdout

    def start(self) -> None:
        self.running.close()
        self.running.enter_context(self.machine.node())

    def lose_data(self) -> None:
        self.running.close()
        shutil.rmtree(self.machine.data / "data")

    def start_over(self) -> None:
        """Leaves a running node with one message, and no backups."""
        self.lose_data()
        shutil.rmtree(self.root / "backup", ignore_errors=True)
        self.start()
        self.machine.ask("/channel", GROUP | {"subscribers": ["ann", "bob"]})
        self.machine.ask("/message/send", GROUP | {"from_uid": "bob", "payload": MESSAGE})

    def restore(self, command: str) -> None:
        self.shell(command)
        self.check_owner("/var/lib/jindou")
        self.start()
        assert self.machine.history() == [MESSAGE], command

    def check_owner(self, path: str, user: str = "jindou") -> None:
        others = self.shell(f"sudo find {path} ! -user {user}")
        assert not others, f"not owned by {user}:\n{others}"

    def setting(self, command: str, name: str) -> str:
        return str(re.findall(rf"^ *{name}: (\S+)", self.shell(command), re.MULTILINE)[0])


def follow(operator: Operator, pages: list[str]) -> list[str]:
    """Runs the pages' commands, and returns them."""
    operator.start_over()
    commands = []
    text = "".join((MANUAL / page).read_text() for page in pages)
    for block in re.findall(r"^ *```sh\n(.*?)^ *```", text, re.MULTILINE | re.DOTALL):
        for command in map(str.strip, block.replace("\\\n", " ").replace(" &&\n", "\n").splitlines()):
            if "s3://" in block:
                for arguments in re.findall(r"\bjindou ([^#]*)", command):
                    operator.shell(f"jindou {arguments} --help")
                continue
            commands.append(command)
            match command.split()[:3]:
                case ["sudo", "systemctl", "stop"]:
                    operator.running.close()
                case ["sudo", "systemctl", "start" | "restart" | "edit"]:
                    operator.start()
                    assert operator.machine.history() == [MESSAGE], commands
                case _ if "jindou restore" in command:
                    operator.restore(command)
                case _:
                    operator.shell(command)
    return commands


def check_settings(operator: Operator) -> None:
    operator.start_over()
    shell, setting = operator.shell, operator.setting
    shell("sudo jindou cluster status")
    # The service's token is only for the local node.
    shell(f"sudo jindou backup create --to /backup/other --server {operator.machine.api}", succeeds=False)

    drop_in = operator.root / "etc/systemd/system/jindou.service.d/override.conf"
    drop_in.parent.mkdir(parents=True)
    drop_in.write_text('[Service]\nEnvironment="WK_CLUSTER_SLOTCOUNT=8" WK_CLUSTER_NODEID=8\n')
    file = operator.root / "etc/jindou/wk.yaml"
    file.write_text("backup: {destination: backups}\ncluster: {nodeId: 9}\n")
    shell("echo 'cluster: {nodeId: 3}' > own.yaml; cp /usr/bin/jindou .")
    assert setting("sudo jindou config", "slotCount") == "8"
    for command, node_id in {
        "sudo jindou config": "7",
        "sudo WK_CLUSTER_NODEID=5 jindou config": "5",
        "sudo ./jindou config --config /etc/jindou/wk.yaml": "7",
        "sudo jindou config --config own.yaml": "3",
        "sudo jindou config --config=": "1001",
        "sudo WK_ROOTDIR=/tmp/own jindou config": "1001",
        "sudo ./jindou config": "1001",
        "jindou config": "1001",
    }.items():
        assert setting(command, "nodeId") == node_id, command
    shell("sudo jindou backup create")
    assert (operator.machine.data / "backups/repository.json").exists()
    operator.check_owner("/var/lib/jindou")

    drop_in.write_text("[Service]\nEnvironment=WK_BACKUP_ENCRYPTIONKEY_FILE=/etc/jindou/key\n")
    shell("openssl rand -hex 32 | sudo install -m 600 /dev/stdin /etc/jindou/key")
    assert "user jindou has no permission to read /etc/jindou/key" in shell("sudo jindou config", succeeds=False)
    shell("sudo WK_BACKUP_ENCRYPTIONKEY=0123456789abcdef jindou config")
    drop_in.unlink()
    file.chmod(0o600)
    error = shell("sudo jindou config", succeeds=False)
    assert "as user jindou" in error and "/etc/jindou/wk.yaml" in error, error
    file.unlink()

    environment = operator.machine.settings
    settings = environment.read_text()
    environment.write_text(f"export WK_MODE=release\n{settings}")
    assert "/etc/jindou/environment:1" in shell("sudo jindou config", succeeds=False)
    environment.write_text(settings)


def check_backups_of_root(operator: Operator) -> None:
    shell = operator.shell
    shell("sudo install -d -m 700 /backup/root; sudo jindou backup create --to /backup/root --full")
    shell("sudo jindou backup create --to /backup/root --full")
    shell("sudo jindou backup prune --from /backup/root --keep 1")
    assert len(json.loads(shell("sudo jindou backup list --from /backup/root --json"))["backups"]) == 1
    operator.check_owner("/backup/root", "root")
    assert "/etc/jindou/environment as user olga" in shell("jindou restore --from /backup/root", succeeds=False)
    # A mistake that the node would report only after the restore.
    assert "cluster.nodeId" in shell("sudo jindou restore --config= --from /backup/root", succeeds=False)
    operator.lose_data()
    operator.restore("sudo jindou restore --from /backup/root")
    operator.running.close()
    shell("sudo jindou data verify")
    operator.check_owner("/var/lib/jindou")
    shell("sudo mkdir -p /volume/lost+found; sudo jindou restore --from /backup/root --dir /volume")
    operator.check_owner("/volume/FORMAT")


def check(machine: Machine) -> None:
    # A command that ignores the settings must not reach a node on this machine's default port.
    assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0, "this needs the right to create namespaces (CAP_SYS_ADMIN)"
    run("ip", "link", "set", "lo", "up")
    operator = Operator(machine)
    with operator.running:
        commands = "\n".join(command for pages in PAGES for command in follow(operator, pages))
        assert all(f"jindou {name}" in commands for name in ("backup create", "restore", "data verify")), commands
        print("held: the manual's backup commands work as written")
        check_settings(operator)
        check_backups_of_root(operator)
        print("held: commands use the service's settings and user")
