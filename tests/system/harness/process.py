# SPDX-License-Identifier: Apache-2.0
"""Processes that end with the test: killed by pid on every way out, and by the kernel if the test itself is killed."""

import os
import pathlib
import re
import signal
import subprocess

from harness import settings
from harness.waiting import until

# Sanitizers and lk_assert write these texts. No output may contain them.
REPORTS = (
    b"ERROR: AddressSanitizer",
    b"ERROR: LeakSanitizer",
    b"WARNING: ThreadSanitizer",
    b"runtime error:",
    b"assertion failed",
    b"lk_assert",
)

UPGRADE_ATTEMPTS_MAX = 5


def clean_environment(extra=None):
    """The test's own environment without the variables that would configure a node or a client by accident."""
    environment = {k: v for k, v in os.environ.items() if not k.startswith("LOCKSTEP_")}
    environment.update(extra or {})
    return environment


def dies_with_us(command):
    """setpriv execs, so that the process keeps the pid that is started here."""
    return ["setpriv", "--pdeathsig", "KILL", "--", *map(str, command)]


def start(command, output, environment=None, directory=None, prefix=()):
    """Start the command in the background. output: file that gets both stdout and stderr, appended."""
    with open(output, "ab") as file:
        return subprocess.Popen(
            [*map(str, prefix), *dies_with_us(command)],
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=subprocess.STDOUT,
            env=clean_environment(environment),
            cwd=directory,
        )


def start_on(command, descriptor, environment=None):
    """Start the command in the background, without a wrapper, with `descriptor` as standard error."""
    return subprocess.Popen(
        [*map(str, command)],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=descriptor,
        env=clean_environment(environment),
    )


def run_once(command, seconds=settings.timeout(30), environment=None, directory=None, prefix=(), stdin=b""):
    """Run the command with a time limit. Returns (exit code, stdout text, stderr text)."""
    done = subprocess.run(
        [*map(str, prefix), *dies_with_us(command)],
        input=stdin,
        capture_output=True,
        timeout=seconds,
        env=clean_environment(environment),
        cwd=directory,
        check=False,
    )
    return done.returncode, done.stdout.decode("utf-8", "replace"), done.stderr.decode("utf-8", "replace")


def run(command, *arguments, **options):
    """Like run_once(), but repeats an upgrade whose dry run has taken a stall of the host for a long pause. --confirm
    would also accept other plans, and the commands of the guides do not have it."""
    for _ in range(UPGRADE_ATTEMPTS_MAX):
        code, out, errors = run_once(command, *arguments, **options)
        if code == 0 or "this upgrade pauses all commands" not in out + errors:
            break
    return code, out, errors


def run_through_stalls(command, *arguments, **options):
    """Like run(), but `lockstep status` outlasts a stall of the host: it gets a long timeout, and runs again during an
    election."""

    def status():
        code, out, _ = ended = run([*command[:2], *timeout, *command[2:]], *arguments, **options)
        return None if code == 3 and "electing a leader" in out.lower() else ended

    if command[1] != "status":
        return run(command, *arguments, **options)
    timeout = [] if "--timeout" in command else ["--timeout", f"{settings.timeout(10)}s"]
    return until(status, settings.timeout(30), "the election ends")


def without_retries(errors):
    """A command says that it is still trying whenever the host stalls for a second."""
    return re.sub(r"(?m)^lockstep: [\w ]+: still trying: .*\n", "", errors)


def end(popen, seconds=settings.timeout(30)):
    """Kill the process by pid, if still running, and wait for the exit."""
    if popen.poll() is None:
        popen.send_signal(signal.SIGCONT)
        popen.kill()
    return popen.wait(seconds)


def machines(directory):
    """Return the pids of the machines' processes of the node with this data directory, also if that node has ended."""
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            if pathlib.Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[1:3] == [
                b"--machine-process",
                bytes(directory),
            ]:
                found.append(int(pid))
        except OSError:  # the process has just ended
            pass
    return found


def writers_to(file):
    """Return the pids of the processes whose standard output is this file."""
    found = []
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            if file.samefile(f"/proc/{pid}/fd/1"):
                found.append(int(pid))
        except OSError:  # the process has just ended, or is another user's
            pass
    return found


def resident_bytes(pid, with_files=True):
    """with_files: whether the pages of mapped files count, which the kernel may take back."""
    fields = ("VmRSS:",) if with_files else ("RssAnon:", "RssShmem:")
    found = [
        int(line.split()[1])
        for line in pathlib.Path(f"/proc/{pid}/status").read_text().splitlines()
        if line.startswith(fields)
    ]
    if not found:
        raise ProcessLookupError(pid)
    return sum(found) * 1024


def cpu_seconds(pid):
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def states(pid):
    """Return each thread's state letter from /proc, or an empty string if the process is gone."""
    found = ""
    try:
        for task in pathlib.Path(f"/proc/{pid}/task").iterdir():
            found += (task / "stat").read_text().rpartition(")")[2].split()[0]
    except (FileNotFoundError, ProcessLookupError):
        pass
    return found


def is_alive(pid):
    return any(state not in "ZX" for state in states(pid))


def is_stopped(pid):
    return set(states(pid)) == {"T"}
