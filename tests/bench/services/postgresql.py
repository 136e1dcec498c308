# SPDX-License-Identifier: Apache-2.0
"""The services of `./dev bench services` on PostgreSQL: a primary and two standbys, with mutual TLS.

A commit waits until the primary and one standby have flushed it, which is what lockstep promises.
"""

import contextlib
import dataclasses
import os
import pathlib
import shutil
import signal
import statistics
import subprocess
import sys
import time

from clusters import settle
from servers import Servers, slow_flush
from shops import Figures
from tally import Tally, Totals
from workbench import SECONDS_MAX
from workloads import Script, Workload

from harness import conda, process, programs, settings
from harness.ports import free_port
from harness.tls import Authority
from harness.waiting import until

PACKAGE = "postgresql=18"
NAMES = PRIMARY, *STANDBYS = ("n1", "n2", "n3")
SETTINGS = {
    # All data is in memory, and no checkpoint falls into a run.
    "shared_buffers": "768MB",
    "wal_buffers": "64MB",
    "max_wal_size": "4GB",
    "wal_keep_size": "1GB",
    "checkpoint_timeout": "30min",
    # The statements are short, and are planned once.
    "plan_cache_mode": "force_generic_plan",
    "random_page_cost": "1.1",
    "jit": "off",
    "max_parallel_workers_per_gather": "0",
    # Old versions of the busiest rows are removed soon.
    "autovacuum_naptime": "5s",
    "autovacuum_vacuum_cost_limit": "2000",
    "deadlock_timeout": "100ms",
    "listen_addresses": "127.0.0.1",
    "unix_socket_directories": "",
    "ssl": "on",
    "ssl_ca_file": "../tls/ca.pem",
}
WARM_UP_SECONDS = 0.1
COMPILE_SECONDS = 0.004  # each new connection compiles and plans each function at its first call
ACCESS = "hostssl all,replication bench 127.0.0.0/8 trust clientcert=verify-ca\n"

# Commits a record synchronously, and so waits until all earlier commits are durable.
AWAIT_DURABILITY = """CREATE FUNCTION await_durability() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
    PERFORM set_config('synchronous_commit', 'on', true), pg_logical_emit_message(true, '', '');
END $$"""
PREWARM = "SELECT pg_prewarm(oid) FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'i')"
COUNT_STANDBYS = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum' AND state = 'streaming'"

# PostgreSQL does not run as root.
IS_ROOT = os.geteuid() == 0
NOBODY = 65534
AS_NOBODY = ("setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", "--pdeathsig=QUIT")
AS_USER = AS_NOBODY if IS_ROOT else ()


@dataclasses.dataclass(frozen=True)
class Variant:
    """How the client uses PostgreSQL."""

    connections: int
    depth: int = 1  # transactions in the pipeline of each connection
    # A transaction commits without waiting, which releases its locks, and the client then waits until it is durable.
    # Other transactions can meanwhile read what a failover would lose.
    unlocks_early: bool = False

    def __str__(self) -> str:
        pipelines = f" × {self.depth}" if self.depth > 1 else ""
        return f"{self.connections}{pipelines}" + (", early" if self.unlocks_early else "")

    def script_text(self, script: Script) -> str:
        variables = "".join(f"\\set {name} {value}\n" for name, value in script.variables.items())
        steps = [f"{variables}SELECT * FROM {script.call};\n"] * self.depth
        if self.unlocks_early:
            steps.append("SELECT await_durability();\n")

        if len(steps) == 1:
            return steps[0]
        return "\\startpipeline\n" + "\\syncpipeline\n".join(steps) + "\\endpipeline\n"


@dataclasses.dataclass(frozen=True)
class Answer:
    """A line of pgbench's log, for one run of a script."""

    script: int
    latency_us: int | None  # None = it has failed, as in a deadlock
    time: float

    @classmethod
    def parse(cls, line: str) -> "Answer":
        _, _, latency, script, seconds, microseconds = line.split()
        return cls(int(script), int(latency) if latency.isdigit() else None, int(seconds) + int(microseconds) / 1e6)


def installed_programs() -> pathlib.Path:
    """Install PostgreSQL from conda-forge once, and return the directory of its programs."""
    prefix = settings.BUILD / "tests/bench/postgresql"
    if not (prefix / "bin/pgbench").exists():
        if not shutil.which("micromamba"):
            sys.exit("install micromamba (https://mamba.readthedocs.io), or name a PostgreSQL 18 with --postgresql")
        conda.install(prefix, [PACKAGE])
    return prefix / "bin"


def postgresql_name(directory: pathlib.Path) -> str:
    code, out, errors = process.run([*AS_USER, directory / "postgres", "--version"])
    if code != 0:
        sys.exit(f"{errors}If you are root, the user nobody must be able to run it. --postgresql names another one.")
    return f"PostgreSQL {out.split()[2]}"


class PostgreSql(Servers):
    api = "postgresql"

    def start(self, binaries: pathlib.Path, service: str, orders: int, delay_ms: float, flush_ms: float = 0) -> None:
        self.binaries = binaries
        self.ports = {name: free_port() for name in NAMES}
        self.servers: dict[str, subprocess.Popen[bytes]] = {}
        self.callback(self.stop_all)

        self.issue_certificates()
        self.create_databases(service, orders)

        host = self.delay([self.ports[PRIMARY]], delay_ms) if delay_ms else "127.0.0.1"
        self.spawn(PRIMARY, slow_flush(flush_ms), synchronous_standby_names=f"ANY 1 ({', '.join(STANDBYS)})")
        for name in STANDBYS:
            self.spawn(name, slow_flush(flush_ms), primary_conninfo=self.connection(PRIMARY, host))
        until(lambda: self.sql(PRIMARY, COUNT_STANDBYS) == str(len(STANDBYS)), SECONDS_MAX, "the standbys stream")

        self.sql(PRIMARY, PREWARM)
        self.primary = PRIMARY
        self.tally = Tally(self.totals().records)
        settle()

    def find_leader(self) -> str:
        return self.primary

    def issue_certificates(self) -> None:
        authority = Authority(self.directory / "tls", "bench")
        for name in NAMES:
            authority.node(name)
        self.identity = authority.client("load")

        if IS_ROOT:
            for path in (self.directory, *self.directory.rglob("*")):
                os.chown(path, NOBODY, NOBODY)

    def create_databases(self, service: str, orders: int) -> None:
        """Fill the primary without flushes, and copy it for the standbys."""
        self.run(self.binaries / "initdb", "--no-sync", "--no-locale", "--encoding=UTF8", "--username=bench", PRIMARY)
        (self.directory / PRIMARY / "pg_hba.conf").write_text(ACCESS)

        self.spawn(PRIMARY, (), fsync="off", maintenance_work_mem="256MB")
        schema = pathlib.Path(__file__).with_name(f"{service}.sql").read_text()
        statements = [AWAIT_DURABILITY, "CREATE EXTENSION pg_prewarm", "VACUUM FREEZE ANALYZE"]
        self.sql(PRIMARY, f"\\set orders {orders}\n{schema}" + ";\n".join(statements))
        self.stop(PRIMARY, signal.SIGINT)

        for name in STANDBYS:
            self.run("cp", "--archive", PRIMARY, name)
            self.run("touch", f"{name}/standby.signal")
        self.run("sync", "--file-system", ".")

    # ---- processes ----

    def run(self, *command: object, text: str = "") -> str:
        return str(programs.run(*AS_USER, *command, directory=self.directory, input=text)).strip()

    def connection(self, name: str, host: str = "127.0.0.1") -> str:
        files = f"sslrootcert={self.identity.ca} sslcert={self.identity.certificate} sslkey={self.identity.key}"
        return f"host={host} port={self.ports[name]} user=bench dbname=postgres sslmode=verify-ca {files}"

    def sql(self, name: str, text: str) -> str:
        flags = ("--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set=ON_ERROR_STOP=1")
        return self.run(self.binaries / "psql", *flags, self.connection(name), text=text)

    def spawn(self, name: str, wrapper: tuple[object, ...], **more: str) -> None:
        own = {
            "cluster_name": name,
            "port": self.ports[name],
            "ssl_cert_file": f"../tls/{name}.pem",
            "ssl_key_file": f"../tls/{name}.key",
        }
        flags = [f"--{setting}={value}" for setting, value in {**SETTINGS, **own, **more}.items()]
        log = self.directory / f"{name}.log"
        command = [*wrapper, *AS_USER, self.binaries / "postgres", "-D", name, *flags]
        self.servers[name] = process.start(command, log, directory=self.directory)

        def is_ready() -> bool:
            assert self.servers[name].poll() is None, log.read_text()
            return bool(process.run([*AS_USER, self.binaries / "pg_isready", "-d", self.connection(name)])[0] == 0)

        until(is_ready, SECONDS_MAX, log.read_text)

    def stop(self, name: str, how: signal.Signals) -> None:
        """SIGINT is a clean shutdown. After SIGQUIT, all processes exit immediately, as in a crash."""
        server = self.servers.pop(name)

        # The supervisor of slow_flush.c keeps running as root, so the kernel does not signal it when its parent exits.
        supervisors = process.run(["pgrep", "--parent", server.pid, "bench_slow"])[1].split()
        server.send_signal(how)
        server.wait(SECONDS_MAX)
        for pid in supervisors:
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)

    def stop_all(self) -> None:
        for name in list(self.servers):
            self.stop(name, signal.SIGQUIT)

    # ---- loads ----

    def start_load(self, workload: Workload, variant: Variant) -> "subprocess.Popen[bytes]":
        """Return when pgbench has opened its connections, and has logged its first answers."""
        flags = ["--no-vacuum", "--protocol=prepared", f"--client={variant.connections}", f"--time={SECONDS_MAX}"]
        flags += ["--log", f"--define=date={time.time_ns()}"]
        for number, script in enumerate(workload.scripts):
            (self.directory / f"{number}.sql").write_text(variant.script_text(script))
            flags.append(f"--file={number}.sql@{script.weight}")

        output = self.directory / "pgbench.log"
        command = [*AS_USER, self.binaries / "pgbench", *flags, self.connection(PRIMARY)]
        environment = {"PGOPTIONS": f"-c synchronous_commit={'off' if variant.unlocks_early else 'on'}"}
        pgbench: subprocess.Popen[bytes] = process.start(command, output, environment, self.directory)
        self.callback(process.end, pgbench)

        def has_answers() -> bool:
            assert pgbench.poll() is None, output.read_text()
            return self.log_of(pgbench).exists() and self.log_of(pgbench).stat().st_size > 0

        until(has_answers, SECONDS_MAX, "pgbench has begun", pause=0.02)
        return pgbench

    def log_of(self, pgbench: "subprocess.Popen[bytes]") -> pathlib.Path:
        return pathlib.Path(self.directory, f"pgbench_log.{pgbench.pid}")

    def finish_load(self, pgbench: "subprocess.Popen[bytes]", workload: Workload, variant: Variant) -> list[Answer]:
        """Return the successful answers."""
        pgbench.send_signal(signal.SIGALRM)  # as at the end of --time
        pgbench.wait(SECONDS_MAX)

        answers = [Answer.parse(line) for line in self.log_of(pgbench).read_text().splitlines()]
        successes = [answer for answer in answers if answer.latency_us is not None]
        self.tally.acknowledged += variant.depth * sum(workload.scripts[each.script].adds_record for each in successes)
        self.tally.unknown += variant.depth * (len(answers) - len(successes))
        return successes

    def measure(self, workload: Workload, variant: Variant, seconds: float) -> Figures:
        """Return the throughput, and the median latency in µs. The warm-up does not count."""
        pgbench = self.start_load(workload, variant)
        time.sleep(WARM_UP_SECONDS + COMPILE_SECONDS * variant.connections * len(workload.scripts))
        began = time.time()
        time.sleep(seconds)
        ended = time.time()

        answers = self.finish_load(pgbench, workload, variant)
        assert pgbench.returncode == 0, (self.directory / "pgbench.log").read_text()
        settle()

        count = variant.depth * sum(began <= answer.time < ended for answer in answers)
        latency_us = statistics.median(answer.latency_us or 0 for answer in answers)
        return {"rate": count / (ended - began), "p50": latency_us}

    def totals(self) -> Totals:
        holds, records = self.sql(self.primary, "TABLE totals").split("|")
        return Totals(holds == "t", int(records))

    def check(self, name: str) -> None:
        self.tally.check(f"{name}, {self.primary}", self.totals())

    def lose_primary(self, workload: Workload, variant: Variant, seconds: float) -> None:
        """Crash the primary under load, and promote the standby that has received the most."""
        pgbench = self.start_load(workload, variant)
        time.sleep(seconds)
        self.stop(PRIMARY, signal.SIGQUIT)
        self.finish_load(pgbench, workload, variant)
        self.tally.unknown += variant.connections * variant.depth

        self.primary = max(STANDBYS, key=lambda name: int(self.sql(name, "SELECT pg_last_wal_receive_lsn() - '0/0'")))
        assert self.sql(self.primary, f"SELECT pg_promote(wait_seconds => {SECONDS_MAX})") == "t"
