# SPDX-License-Identifier: Apache-2.0
"""Mounts and networks for tests. Root makes the namespaces directly; an ordinary user first becomes root of a user
namespace. If the host allows neither, the test is skipped with a reason that says what to do."""

import contextlib
import ctypes
import functools
import os
import pathlib
import subprocess
import tempfile
import unittest

from harness.waiting import until

os.environ["PATH"] = os.environ.get("PATH", "/usr/bin:/bin") + ":/usr/sbin:/sbin"  # for ip, iptables and mkfs
CLONE_NEWNS, CLONE_NEWUSER, CLONE_NEWNET = 0x00020000, 0x10000000, 0x40000000
_entered = 0  # the flags of enter()


def _unshare():
    return ["unshare", "--mount", *(["--map-root-user"] if os.geteuid() != 0 else [])]


@functools.cache
def _refusal():
    """Return why this host makes no namespaces, or an empty string."""
    done = subprocess.run([*_unshare(), "--net", "true"], capture_output=True, text=True, check=False)
    return "" if done.returncode == 0 else done.stderr.strip() or "unshare failed"


def require_namespaces():
    if _refusal():
        raise unittest.SkipTest(
            f"this test needs namespaces ({_refusal()}): run it as root outside a container, or allow "
            "user namespaces (sysctl user.max_user_namespaces, kernel.unprivileged_userns_clone, "
            "kernel.apparmor_restrict_unprivileged_userns)"
        )


def require_root(purpose):
    """For what a user namespace cannot give. purpose: "to mount a loop device"."""
    if os.geteuid() != 0 or pathlib.Path("/proc/self/uid_map").read_text().split() != ["0", "0", str(2**32 - 1)]:
        raise unittest.SkipTest(f"this test needs root {purpose}: run it with sudo")


def enter(network=False):
    """Give this process private mounts, and on request a private network. Call it once, before main() and any thread.
    If the host refuses, only the tests that use the namespaces are skipped."""
    global _entered
    if _refusal():
        return
    user, group = os.geteuid(), os.getegid()
    _entered = CLONE_NEWNS | (CLONE_NEWNET if network else 0) | (CLONE_NEWUSER if user != 0 else 0)
    if ctypes.CDLL(None, use_errno=True).unshare(_entered) != 0:
        raise OSError(ctypes.get_errno(), "unshare failed")
    if user != 0:
        for name, text in (("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1")):
            pathlib.Path("/proc/self", name).write_text(text)
    run("mount", "--make-rprivate", "/")
    if network:
        run("ip", "link", "set", "lo", "up")


def run(*words, network=False):
    """Run a command that changes the mounts or the network of enter(). The command must succeed."""
    require_namespaces()
    assert _entered & (CLONE_NEWNET if network else CLONE_NEWNS), "call privileges.enter() before main()"
    done = subprocess.run([*map(str, words)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{words}: {done.stderr}"


def mount(case, folder, *words):
    """Make the folder and mount a file system on it until the test case ends. Needs enter()."""
    folder.mkdir()
    run("mount", *words, folder)
    case.addCleanup(run, "umount", "--lazy", folder)


def mount_tmpfs(case, folder, options):
    mount(case, folder, "-t", "tmpfs", "-o", f"mode=700,{options}", "tmpfs")


def resize_tmpfs(folder, size):
    run("mount", "--options-mode", "ignore", "-o", f"remount,size={size}", folder)


def with_mounts(script):
    """Return a prefix that runs the shell script with private mounts, and then execs a command. Needs no enter()."""
    require_namespaces()
    return (*_unshare(), "sh", "-c", f'{script} && exec "$@"', "sh")


@contextlib.contextmanager
def _cgroup(controller, old_setting, setting):
    """Yield a command prefix that enters a new cgroup. A setting is a file's name and its text. The first two
    arguments are for version 1 of cgroups."""
    parent = "/sys/fs/cgroup"
    for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controller in controllers.split(","):
            parent, setting = f"/sys/fs/cgroup/{controller}{path}", old_setting

    name, text = setting
    group = pathlib.Path(tempfile.mkdtemp(prefix="lockstep-", dir=parent))
    try:
        (group / name).write_text(text)
        yield ["sh", "-c", f'echo $$ >{group}/cgroup.procs && exec "$@"', "sh"]
    finally:
        until(lambda: not (group / "cgroup.procs").read_text(), 60, f"{group} is empty")
        group.rmdir()


def memory_limit(limit_bytes):
    """A cgroup whose limit includes the page cache."""
    require_root("to limit memory")
    return _cgroup("memory", ("memory.limit_in_bytes", str(limit_bytes)), ("memory.max", str(limit_bytes)))


def read_limit(path, bytes_per_second):
    """A cgroup that reads slowly from the disk on which this path is."""
    require_root("to slow a disk down")
    number = path.stat().st_dev
    device = pathlib.Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    if (device / "partition").exists():
        device = device.parent

    disk = (device / "dev").read_text().strip()
    old_setting = ("blkio.throttle.read_bps_device", f"{disk} {bytes_per_second}")
    return _cgroup("blkio", old_setting, ("io.max", f"{disk} rbps={bytes_per_second}"))
