# SPDX-License-Identifier: Apache-2.0
"""The hosts and the bucket of docs/disaster-recovery.md, in the network namespace of privileges.enter().

A host is a directory that stands for its /etc and /var. It runs the commands of the shipped systemd units, as the
test's own user and without their sandbox. Messages between the nodes of different sites, and all traffic to the bucket,
take DELAY_MS each way.
"""

import contextlib
import os
import pathlib
import re
import signal
import socket
import threading
import time
import uuid

from harness import conda, debian, privileges, process, settings
from harness.ports import free_port
from harness.waiting import until

DIST = settings.SOURCE / "tools/dist"
FIRST_SITE, SECOND_SITE, BACKUP_HOSTS = ("n1", "n2", "n3"), ("n4", "n5", "n6"), ("backup1", "backup2")
DELAY_MS = 20
COMMAND_SECONDS = settings.timeout(30)


def address(node):
    return f"10.{0 if node in FIRST_SITE else 1}.0.{node[1:]}"


def rclone_directory():
    """The client is Debian's rclone, as for users. That version is too old to be the server."""
    return debian.unpacked("rclone", "^rclone$") / "bin"


def unit_text(unit):
    """The shipped file of a unit, with its specifiers expanded."""
    name = unit.partition(".")[0]
    file = "lockstep@.service" if "@" in name else f"lockstep.{unit}" + ("" if "." in unit else ".service")
    text = (DIST / "debian" / file).read_text()
    return text.replace("%N", name).replace("%i", name.partition("@")[2]).replace("%j", name.rpartition("-")[2])


def unit_values(text, key):
    return re.findall(rf"(?m)^{key}=-?(.*)", text)


def signal_group(popen, number):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(popen.pid, number)


class Timer:
    """Runs a service on the schedule of its timer unit."""

    def __init__(self, host, unit):
        text = unit_text(unit)
        self.runs = 0  # that have begun
        self.period_seconds = int(unit_values(text, "OnUnitInactiveSec")[0].removesuffix("s"))
        first_seconds = int(unit_values(text, "OnActiveSec")[0].removesuffix("s"))

        self._is_cancelled = threading.Event()
        self._thread = threading.Thread(
            target=self._repeat, args=(host, unit.removesuffix(".timer"), first_seconds), daemon=True
        )
        self._thread.start()

    def _repeat(self, host, service, pause_seconds):
        while not self._is_cancelled.wait(pause_seconds):
            self.runs += 1
            popen = host.start_service(service)
            while popen.poll() is None and not self._is_cancelled.wait(0.1):
                pass
            pause_seconds = self.period_seconds

    def cancel(self):
        """A run that has begun continues."""
        self._is_cancelled.set()
        self._thread.join()


class Host:
    def __init__(self, root):
        self.root, self.name = root, root.name
        self.timer = None
        self._processes, self._enabled = {}, set()
        self.path("/etc/lockstep").mkdir(parents=True)
        self.path("/var/lib/lockstep").mkdir(parents=True, mode=0o750)
        if self.name in FIRST_SITE + SECOND_SITE:
            privileges.run("ip", "address", "replace", f"{address(self.name)}/32", "dev", "lo", network=True)

        tls = self.path("/etc/lockstep/tls")
        self.environment = {
            "PATH": f"{settings.BUILD}:{rclone_directory()}:{os.environ['PATH']}",
            "HOME": str(root),
            "no_proxy": "*",
            "NO_PROXY": "*",
            "AWS_CA_BUNDLE": "",  # rclone 1.60 fails if the caller has set this
            "LOCKSTEP_CA": f"{tls}/ca.pem",
            "LOCKSTEP_CERTIFICATE": f"{tls}/ops.pem",
            "LOCKSTEP_KEY": f"{tls}/ops.key",
        }

    # ---- files and commands ----

    def path(self, name):
        return self.root / name.lstrip("/")

    def _relocated(self, text):
        text = re.sub(r"/etc/lockstep|/var/lib/", lambda found: f"{self.root}{found[0]}", text)
        return text.replace("/usr/share/lockstep", str(DIST)).replace("runuser -u lockstep -- ", "")

    def write(self, name, text):
        self.path(name).parent.mkdir(parents=True, exist_ok=True)
        self.path(name).write_text(self._relocated(text))

    def try_run(self, command):
        """Return the exit code and the output of a shell command."""
        if command.startswith("systemctl "):
            return self._systemctl(*command.replace(" --now", "").split()[1:])

        code, out, errors = process.run(["sh", "-c", self._relocated(command)], COMMAND_SECONDS, self.environment)
        return code, out if code == 0 else out + errors

    def run(self, command):
        code, output = self.try_run(command)
        assert code == 0, f"{self.name}: {command}: exit {code}: {output}"
        return output

    def spawn(self, name, command, environment):
        """Start a command in a process group that ends with this host."""
        environment = {**self.environment, **environment}
        self._processes[name] = process.start(command, self.root / f"{name}.log", environment, prefix=["setsid"])
        return self._processes[name]

    def wait_exit(self, unit):
        """Return the exit code of a service that stops by itself, which its unit must not restart."""
        code = self._processes[unit].wait(COMMAND_SECONDS)
        assert str(code) in unit_values(unit_text(unit), "RestartPreventExitStatus")[0].split(), self.journal()
        return code

    def journal(self):
        tails = {log.stem: log.read_text(errors="replace").splitlines()[-20:] for log in self.root.glob("*.log")}
        return "\n".join(f"---- {self.name}: {name}\n" + "\n".join(lines) for name, lines in tails.items())

    # ---- systemd ----

    def _systemctl(self, verb, *units):
        for unit in units:
            if verb == "enable":
                self._enabled.add(unit)
            if verb == "disable":
                self._enabled.discard(unit)
            if verb in ("stop", "disable", "restart"):
                self._stop(unit)

        if verb in ("stop", "disable"):
            return 0, ""
        return self._start(*units)

    def _start(self, unit):
        if unit.endswith(".timer"):
            self.timer = Timer(self, unit)
            return 0, ""

        log = self.root / f"{unit}.log"
        (kind,) = unit_values(unit_text(unit), "Type")
        if kind == "oneshot":
            if unit in self._processes:
                self._processes[unit].wait(COMMAND_SECONDS)
            log.unlink(missing_ok=True)
            return self.start_service(unit).wait(COMMAND_SECONDS), log.read_text()

        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
            name = uuid.uuid4().hex
            notifications.bind(f"\0{name}")
            notifications.setblocking(False)
            popen = self.start_service(unit, NOTIFY_SOCKET=f"@{name}")

            def is_ready():
                assert popen.poll() is None, self.journal()
                with contextlib.suppress(BlockingIOError):
                    return b"READY=1" in notifications.recv(4096)

            if kind == "notify":
                until(is_ready, COMMAND_SECONDS, self.journal)
        return 0, ""

    def start_service(self, unit, **environment):
        text = self._relocated(unit_text(unit))
        assignments = unit_values(text, "Environment")
        for file in map(pathlib.Path, unit_values(text, "EnvironmentFile")):
            assignments += file.read_text().splitlines() if file.exists() else []
        environment.update(assignment.split("=", 1) for assignment in assignments)

        state = self.path("/var/lib") / unit_values(text, "StateDirectory")[0]
        state.mkdir(mode=int(unit_values(text, "StateDirectoryMode")[0], 8), exist_ok=True)
        environment["STATE_DIRECTORY"] = str(state)

        program = settings.PROGRAM
        if self.name in FIRST_SITE:
            program = settings.PROGRAM_WITH_FAULTS
            environment.update(settings.faults(f"@{self._write_delay_rules()}"))

        (command,) = unit_values(text, "ExecStart")
        return self.spawn(unit, ["sh", "-c", "exec " + command.replace("/usr/bin/lockstep", str(program))], environment)

    def _write_delay_rules(self):
        """The first site's nodes delay both directions. A rule can only name a known peer, so the delay is the default.
        A file of rules is read again when the peers change."""
        neighbours = [f"peer={node}, none" for node in FIRST_SITE if node != self.name]
        self.write("faults", "\n".join([f"delay={DELAY_MS}ms", *neighbours]))
        return self.path("faults")

    def _stop(self, unit):
        if unit.endswith(".timer"):
            self.timer.cancel()
            return

        popen = self._processes.pop(unit)
        (name,) = unit_values(unit_text(unit), "KillSignal") or ["SIGTERM"]
        popen.send_signal(signal.Signals[name])
        popen.wait(COMMAND_SECONDS)

    # ---- disasters ----

    def freeze(self):
        """The host goes silent, without closing its connections."""
        if self.timer:
            self.timer.cancel()
        for popen in self._processes.values():
            signal_group(popen, signal.SIGSTOP)

    def reboot(self):
        self.close()
        for unit in sorted(self._enabled):
            self._start(unit)

    def close(self):
        if self.timer:
            self.timer.cancel()
        for popen in self._processes.values():
            signal_group(popen, signal.SIGKILL)
            process.end(popen)
        self._processes.clear()


class Bucket:
    """An S3 server with the bucket `backups`, and the access keys `first` and `second`, which are their own secrets."""

    def __init__(self, root):
        self._root, self._port, self._keys = root, free_port(), {"first", "second"}
        self.url = f"http://127.0.0.2:{self._port}"
        (root / "objects/backups").mkdir(parents=True)

        relay = [settings.BUILD / "tests/bench/bench_delay", 1000 * DELAY_MS, self._port]
        self._relay = process.start(relay, root / "relay.log")
        self._serve()

    def _serve(self):
        log = self._root / "server.log"
        log.unlink(missing_ok=True)
        command = [conda.program("rclone"), "serve", "s3", self._root / "objects", "--addr", f"127.0.0.1:{self._port}"]
        keys = [f"--auth-key={key},{key}" for key in self._keys]
        self._server = process.start([*command, *keys], log)
        until(lambda: "Starting s3 server" in log.read_text(), COMMAND_SECONDS, log.read_text)

    def _files(self):
        return [file for file in (self._root / "objects").rglob("*") if file.is_file()]

    def revoke(self, key):
        process.end(self._server)
        self._keys.remove(key)
        self._serve()

    def age(self, seconds):
        """Make all objects this old."""
        process.end(self._server)
        then = time.time() - seconds
        for file in self._files():
            os.utime(file, (then, then))
        self._serve()

    def contents(self):
        """The names and the bytes of all objects, as the provider sees them."""
        return b"".join(os.fsencode(file.relative_to(self._root)) + file.read_bytes() for file in self._files())

    def close(self):
        process.end(self._server)
        process.end(self._relay)
