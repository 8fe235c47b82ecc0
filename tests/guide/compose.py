#!/usr/bin/env python3
"""Runs the container image without an engine, and follows docs/operate/docker-compose.md with deploy/single/compose.yaml.

    compose.py BINARY FOLDER     FOLDER is an empty scratch directory

The file system comes from deploy/package/root.sh, and the rest of the image from deploy/Dockerfile. A container is a
chroot in its own mount and PID namespaces, with Docker's default capabilities. Needs root and apt.
"""
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import sys
import urllib.request
from dataclasses import dataclass, field
from typing import Any

from machine import alone, eventually, run

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
SERVICE = "wukongim"
USER = 10001
CAPABILITIES = ["chown", "dac_override", "fowner", "fsetid", "kill", "setgid", "setuid", "setpcap", "net_bind_service", "sys_chroot"]
# Neither the port nor the token is a default, so only a command that reads this file reaches the node.
PORT, TOKEN = 5999, "only-in-the-file"
SETTINGS = f"httpAddr: 0.0.0.0:{PORT}\nmanagerToken: {TOKEN}\nshards: 1\ncluster: {{slotCount: 2}}\n"
GROUP = {"channel_id": "kept", "channel_type": 2}
MESSAGE = "YmFja2VkIHVw"
# Process 1, as under `init: true`. Arguments: the root directory, the shell commands that mount the volumes, the command.
INIT = 'mount --bind "$0" "$0"; mount -t proc proc "$0/proc"; mount --rbind /dev "$0/dev"; eval "$1"; shift; "$@"; exit'


class Image:
    """The last stage of the Dockerfile."""

    def __init__(self, root: pathlib.Path) -> None:
        self.root = root
        lines = (REPOSITORY / "deploy/Dockerfile").read_text().split("FROM scratch\n")[1].splitlines()
        stage = dict(line.split(" ", 1) for line in lines if line and not line.startswith("#"))
        assert sorted(line.split()[0] for line in lines if re.match("[A-Z]", line)) == [
            "COPY", "ENTRYPOINT", "ENV", "EXPOSE", "HEALTHCHECK", "VOLUME", "WORKDIR"], "teach this test the new instruction"
        self.env = dict(setting.split("=", 1) for setting in stage["ENV"].split())
        self.directory = stage["WORKDIR"]
        self.entry_point: list[str] = json.loads(stage["ENTRYPOINT"])
        self.health_check = ["/bin/sh", "-c", stage["HEALTHCHECK"].split(" CMD ")[1]]


@dataclass
class Project:
    """A directory with the Compose file. The fields after `folder` are changes to its service."""

    image: Image
    folder: pathlib.Path
    env: dict[str, str] = field(default_factory=dict)
    volumes: list[str] = field(default_factory=list)
    tmpfs: list[str] = field(default_factory=list)
    command: list[str] = field(default_factory=list)
    cap_drop: list[str] = field(default_factory=list)
    user: int = 0

    def __post_init__(self) -> None:
        service = (REPOSITORY / "deploy/single/compose.yaml").read_text().split(f"  {SERVICE}:\n")[1].split("\n\n")[0]
        service = re.sub(r"\$\{\w+:-(.*?)\}", r"\1", service)
        self.env = self.image.env | dict(re.findall(r"(WK_\w+): (.*)", service)) | self.env
        self.volumes = json.loads(re.findall(r"volumes: (.*)", service)[0]) + self.volumes
        self.root, self.log, self.volume = self.folder / "layer", self.folder / "log", self.folder / "wukongim_data"
        self.volume.mkdir(parents=True, mode=0o700)
        self.write("wukongim_data/wk.yaml", SETTINGS)
        self.container: subprocess.Popen[bytes] | None = None

    def write(self, name: str, text: str = "", mode: int = 0o600) -> pathlib.Path:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        path.chmod(mode)
        return path

    def enter(self, root: pathlib.Path, command: list[str], user: int = 0) -> list[str]:
        capabilities = "".join(f",+{name}" for name in CAPABILITIES if name not in self.cap_drop)
        return ["setpriv", f"--bounding-set=-all{capabilities}", "--inh-caps=-all", "--clear-groups",
                "unshare", f"--root={root}", f"--wd={self.image.directory}", *([f"--setgid={user}", f"--setuid={user}"] if user else []), *command]

    def create(self, root: pathlib.Path, arguments: list[str]) -> list[str]:
        """Returns the command line of a new container, with a new writable layer."""
        shutil.rmtree(root, ignore_errors=True)
        run("cp", "-al", self.image.root, root)
        mounts = [["mkdir", "-p", f"{root}{target}"] for target in self.tmpfs]
        mounts += [["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", f"{root}{target}"] for target in self.tmpfs]
        for volume in self.volumes:
            source, target, *options = volume.split(":")
            mounts.append(["mkdir", "-p", f"{self.folder / source}", f"{root}{target}"])
            mounts.append(["mount", "-o", ",".join(["bind", *options]), f"{self.folder / source}", f"{root}{target}"])
        for name in ("proc", "dev"):
            (root / name).mkdir()
        (root / "etc/hosts").write_text("127.0.0.1 localhost\n")
        return ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-ec", INIT, str(root),
                "\n".join(map(shlex.join, mounts)), *self.enter(root, [*self.image.entry_point, *arguments], self.user)]

    def call(self, words: list[str], succeeds: bool = True) -> str:
        done = subprocess.run(words, env=self.env, check=False, text=True, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        assert (done.returncode == 0) == succeeds, f"{words}\nexit status {done.returncode}:\n{done.stdout}"
        return done.stdout

    def run(self, *arguments: str, succeeds: bool = True) -> str:
        return self.call(self.create(self.folder / "one-off", list(arguments)), succeeds)

    def exec(self, *command: str, succeeds: bool = True) -> str:
        return self.call(["nsenter", f"--target={self.node()}", "--mount", "--pid", *self.enter(self.root, list(command))], succeeds)

    def request(self, *command: str) -> str:
        """Repeats a command that a starved node may refuse."""
        return eventually(shlex.join(command), lambda: [self.exec(*command)])[0]

    def node(self) -> int:
        """The process ID of the node: the child of the container's process 1."""
        if not self.container or self.container.poll() is not None:
            raise RuntimeError(f"the container has exited:\n{self.log.read_text()}")
        pid = self.container.pid
        for _ in range(2):
            pid = int(self.call(["sh", "-c", f"grep -sl '^PPid:.{pid}$' /proc/[0-9]*/status; true"]).split("/")[2])
        return pid

    def up(self, user: int = USER) -> None:
        with self.log.open("w") as log:
            self.container = subprocess.Popen(self.create(self.root, self.command), env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        eventually("the node accepts clients", lambda: self.node() and "accepting clients" in self.log.read_text())
        self.request(*self.image.health_check)
        assert pathlib.Path(f"/proc/{self.node()}").stat().st_uid == user

    def stop(self) -> None:
        assert self.container
        os.kill(self.node(), signal.SIGTERM)
        assert self.container.wait() == 0, self.log.read_text()
        self.container = None

    def owners(self, name: str) -> set[int]:
        return {path.lstat().st_uid for path in [self.folder / name, *(self.folder / name).rglob("*")]}

    def warnings(self) -> list[str]:
        return [line for line in self.log.read_text().splitlines() if "not on persistent storage" in line]


def post(path: str, body: object) -> Any:
    request = urllib.request.Request(f"http://127.0.0.1:{PORT}{path}", json.dumps(body).encode(), {"token": TOKEN})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as reply:
        return json.load(reply)


def history() -> list[str]:
    return [message["payload"] for message in post("/channel/messagesync", GROUP | {"login_uid": "ann", "limit": 10})["messages"]]


def follow_manual(project: Project) -> None:
    """Runs every `sh` block. It only parses `import`, which needs a WuKongIM, and skips `docker load`."""
    page = (REPOSITORY / "docs/operate/docker-compose.md").read_text()
    has_message = False
    for line in "".join(re.findall(r"^```sh\n(.*?)^```", page, re.MULTILINE | re.DOTALL)).splitlines():
        match shlex.split(line):
            case ["docker", "compose", "up", "-d", "--wait", "wukongim"]:
                if project.container:  # Compose recreates it from the new image.
                    project.stop()
                project.up()
                if not has_message:
                    post("/channel", GROUP | {"subscribers": ["ann", "bob"]})
                    post("/message/send", GROUP | {"from_uid": "bob", "payload": MESSAGE})
                    has_message = True
                eventually("the message is in the history", lambda: history() == [MESSAGE])
            case ["docker", "compose", "stop", "wukongim"]:
                project.stop()
            case ["docker", "compose", "logs", "wukongim"]:
                assert not project.warnings()
            case ["docker", "compose", "exec", "wukongim", "jindou", "import", *arguments]:
                project.exec("jindou", "import", *arguments, "--help")
            case ["docker", "compose", "exec", "wukongim", *command]:
                output = project.request(*command)
                assert "persistent" not in output and "volume" not in output, output
            case ["docker", "compose", "run", "--rm", "wukongim", *arguments]:
                project.run(*arguments)
            case ["sudo", *command]:
                subprocess.run(command, cwd=project.folder, check=True)
            case words:
                assert words[:2] == ["docker", "load"], f"teach this test to run: {line}"
    assert project.owners("backups/jindou") == project.owners("wukongim_data/data") == {USER}
    project.stop()


def check_files_of_root(project: Project) -> None:
    """Continues after the manual, with files that root has copied."""
    run("chown", "-R", "0:0", project.folder / "backups", project.volume)
    project.volumes.append("./backups:/mnt:ro")
    project.run("restore", "--from", "/mnt/jindou", "--dir", "/root/wukongim/again")
    assert project.owners("wukongim_data/again") == {USER} and project.owners("backups") == {0}

    secret = project.write("secrets/key", "0123456789abcdef")
    project.volumes.append("./secrets:/run/secrets:ro")
    for settings, expected in [
        ({"WK_JWT_SECRET_FILE": "/run/secrets/key"}, "user jindou has no permission to read /run/secrets/key"),
        ({"WK_JWT_SECRET_FILE": "../run/secrets/key"}, "user jindou has no permission to read"),
        ({"WK_WSSADDR": "wss://0.0.0.0:5210", "WK_WSSCONFIG_CERTFILE": "/run/secrets/key", "WK_WSSCONFIG_KEYFILE": "/run/secrets/key"},
         "as user jindou"),
    ]:
        env, project.env = project.env, project.env | settings
        output = project.run(succeeds=False)
        assert expected in output, output
        project.env = env
    assert secret.stat().st_uid == 0
    assert project.owners("wukongim_data/data") == project.owners("wukongim_data/logs") == {USER}


def check_shared_volumes(project: Project) -> None:
    """Also uses another configuration file than the entry point's, and schedules backups."""
    project.volumes += ["./log dir:/var/log", "./shared:/srv", "./manual:/manual"]
    project.env |= {"WK_LOGGER_DIR": "/var/log", "WK_ROOTDIR": "/srv", "WK_BACKUP_DESTINATION": "/backup"}
    project.command = ["--config=/root/wukongim/other.yaml"]
    project.volume.chmod(0o755)
    project.write("wukongim_data/wk.yaml", "", 0o644)
    project.write("wukongim_data/other.yaml", SETTINGS, 0o644)
    others = [project.write(name) for name in ("log dir/nginx.log", "shared/mysql/table", "shared/target")]
    (project.folder / "shared/plugins").mkdir()
    for name, target in (("directory", "/srv/mysql"), ("file", "/srv/target")):
        (project.folder / "shared/plugins" / name).symlink_to(target)
    project.up()
    eventually("a scheduled backup", lambda: json.loads(project.exec("jindou", "backup", "list", "--json"))["backups"])
    project.request("jindou", "backup", "create", "--to", "/manual")
    assert "not on persistent storage" in project.request("jindou", "backup", "create", "--to", "/forgotten")
    project.stop()
    assert not project.warnings() and "accepting clients" in (project.folder / "log dir/info.log").read_text()
    assert project.owners("backups") == project.owners("manual") == {USER}

    # The node's user can replace its directories with links.
    (project.folder / "shared/empty").mkdir()
    (project.volume / "link").symlink_to("/srv")
    project.env |= {"WK_DATADIR": "/root/wukongim/link/empty", "WK_LOGGER_DIR": "/root/wukongim/link/mysql"}
    assert "as user jindou" in project.run(*project.command, succeeds=False)
    assert project.owners("shared/empty") == project.owners("shared/mysql") == {0}
    assert not [path for path in others if path.stat().st_uid or path.parent.stat().st_uid]


def check_own_user(project: Project) -> None:
    """A command of root takes the node's user, also if the image does not know it."""
    project.user = 1234
    run("chown", "-R", "1234", project.volume)
    project.up(user=1234)
    project.request("jindou", "backup", "create", "--to", "/backup")
    project.stop()
    assert project.owners("backups") == project.owners("wukongim_data") == {1234}


def check_foreign_data(project: Project) -> None:
    project.write("wukongim_data/data/wukongimdb/000001.sst")
    assert "another application's data" in project.run(succeeds=False)
    assert project.owners("wukongim_data") == {0}


def extract_wukongim(project: Project, fixture: str, target: str, *options: str) -> None:
    (project.folder / target).mkdir()
    run("tar", "xzf", REPOSITORY / f"tests/migration/fixtures/{fixture}.tar.gz", "--no-same-owner", "-C", project.folder / target, *options)


def probe_count() -> int:
    return len(post("/channel/messagesync", {"channel_id": "probe1", "channel_type": 2, "limit": 10})["messages"])


def check_conversion(project: Project) -> None:
    extract_wukongim(project, "single", "wukongim_data/data", "--strip-components=1", "1")
    project.up()
    assert probe_count() == 6
    assert (project.owners("wukongim_data/data/db"), project.owners("wukongim_data/data/jindou-data")) == ({0}, {USER})
    project.exec("jindou", "data", "delete-wukongim", "--yes")
    assert [path.name for path in (project.volume / "data").iterdir()] == ["jindou-data"]
    project.stop()
    # The image's user could not reach its directory.
    (project.volume / "data").chmod(0o700)
    project.up(user=0)
    assert probe_count() == 6
    project.stop()


def check_directory_import(project: Project) -> None:
    """From a read-only mount that only root may read."""
    extract_wukongim(project, "cluster", "old")
    run("chmod", "-R", "go=", project.folder / "old")
    project.volumes.append("./old:/old:ro")
    project.up()
    project.exec("jindou", "import", "--from-dir", "/old/1", "/old/2", "/old/3", "--to", f"http://127.0.0.1:{PORT}", "--token", TOKEN)
    assert probe_count() == 6
    project.stop()


def check_volatile_storage(project: Project) -> None:
    """Also lacks the capabilities to leave root."""
    project.env |= {"WK_ROOTDIR": "/data/wukongim", "WK_BACKUP_DESTINATION": "/memory/backups"}
    project.tmpfs, project.cap_drop = ["/memory"], ["chown", "setuid", "setgid"]
    refusal = project.call(project.create(project.root, project.command), succeeds=False)
    assert "cannot create a node in /data/wukongim" in refusal and "outside every volume" in refusal, refusal
    project.env |= {"WK_ROOTDIR": "/memory/wukongim"}
    project.up(user=0)
    assert "the node runs as root" in project.log.read_text()
    data, backups = project.warnings()
    assert "/memory/wukongim" in data and "in memory" in data, data
    assert "/memory/backups" in backups and "in memory" in backups, backups
    assert "volume" in project.request("jindou", "cluster", "status")
    project.exec("env", "WK_HTTPADDR=127.0.0.1:1", *project.image.health_check, succeeds=False)
    project.stop()


def check_compose_files() -> None:
    files = [file for file in REPOSITORY.glob("deploy/**/*.y*ml") if "\nservices:\n" in file.read_text()]
    assert len(files) >= 3, files
    for file in files:
        text = re.sub(r"(?m)^ *(#.*)?\n", "", file.read_text())
        # An engine that cannot raise a limit does not start the container.
        assert "ulimits" not in text, file
        sections = dict(re.findall(r"(?m)^([\w-]+):.*\n((?: .*\n)*)", text))
        assert "max-size:" in sections["x-logging"], file
        for service in re.split(r"\n  (?=\w)", sections["services"]):
            assert "logging: *logging" in service.replace("<<: *node", sections.get("x-node", "")), f"{file}: unlimited log:\n{service}"


def main() -> int:
    binary, folder = (pathlib.Path(argument).resolve() for argument in sys.argv[1:])
    os.umask(0o022)
    if "JINDOU_ALONE" not in os.environ:
        check_compose_files()
        run(REPOSITORY / "deploy/package/root.sh", binary, REPOSITORY / "LICENSE", folder / "image")
        return alone(str(folder))
    run("ip", "link", "set", "lo", "up")
    if run("stat", "--file-system", "--format=%T", folder).strip() == "tmpfs":
        # The node would rightly warn about every volume.
        run("mkfs.ext4", "-q", folder / "disk", "4G")
        run("mount", "--mkdir", "-o", "loop", folder / "disk", folder / "mounted")
        run("mv", folder / "image", folder / "mounted")
        folder /= "mounted"
    image = Image(folder / "image")
    project = Project(image, folder / "manual")
    follow_manual(project)
    check_files_of_root(project)
    for check in (check_shared_volumes, check_own_user, check_foreign_data, check_conversion, check_directory_import, check_volatile_storage):
        check(Project(image, folder / check.__name__))
    return 0


if __name__ == "__main__":
    sys.exit(main())
