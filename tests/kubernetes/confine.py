"""Runs a command under a container's root directory, user, seccomp profile and environment: confine.py SPEC COMMAND..."""
import ctypes
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

PROFILE = Path(__file__).resolve().parents[2] / "deploy/seccomp.json"
ALLOW, ERRNO, MASKED_EQUAL = 0x7FFF0000, 0x50000, 7
seccomp = ctypes.CDLL("libseccomp.so.2")
seccomp.seccomp_init.restype = ctypes.c_void_p


class Comparison(ctypes.Structure):
    _fields_ = (("index", ctypes.c_uint), ("operator", ctypes.c_int), ("mask", ctypes.c_uint64), ("value", ctypes.c_uint64))


def build_filter(profile_type: str) -> ctypes.c_void_p:
    """Localhost is deploy/seccomp.json. The same profile without io_uring stands in for RuntimeDefault."""
    profile = json.loads(PROFILE.read_text())
    context = ctypes.c_void_p(seccomp.seccomp_init(ERRNO | profile["defaultErrnoRet"]))
    for rule in profile["syscalls"]:
        if profile_type == "RuntimeDefault" and "io_uring_setup" in rule["names"]:
            continue
        action = ALLOW if rule["action"] == "SCMP_ACT_ALLOW" else ERRNO | rule["errnoRet"]
        args = [Comparison(arg["index"], MASKED_EQUAL, arg["value"], arg["valueTwo"]) for arg in rule.get("args", [])]
        for name in rule["names"]:
            # Like a container runtime, skip calls that this libseccomp or architecture lacks.
            if (number := seccomp.seccomp_syscall_resolve_name(name.encode())) >= 0:
                assert seccomp.seccomp_rule_add_array(context, action, number, len(args), (Comparison * len(args))(*args)) == 0
    return context


def main() -> None:
    spec, command = json.loads(Path(sys.argv[1]).read_text()), sys.argv[2:]
    # Later processes join the mount namespace of the first.
    if os.getpid() == 1:
        for mount in spec["mounts"]:
            subprocess.run(["mount", *mount], check=True)
    security = spec["security"]
    context = build_filter(security["seccompProfile"]["type"])
    os.chroot(spec["root"])
    os.chdir("/home")
    os.setgroups([security["fsGroup"]])
    os.setgid(security["runAsGroup"])
    os.setuid(security["runAsUser"])
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    # Loading a filter also sets no_new_privs.
    assert seccomp.seccomp_load(context) == 0
    os.execvpe(command[0], command, spec["env"])


if __name__ == "__main__":
    main()
