# SPDX-License-Identifier: Apache-2.0
"""The packages of `./dev package`, in a new Debian root that systemd boots.

`./dev test long packages` runs this file, because it needs Debian's servers and some minutes.
"""

import json
import pathlib
import platform
import re
import shutil
import signal
import tarfile
import unittest

from harness import installation, node, process, programs, rust, settings, typescript
from harness.case import Case, main, say
from harness.guides import guide_blocks
from harness.waiting import until

PACKAGES = settings.BUILD / "package"
UNITS = ["lockstep@n1", "lockstep@n2", "lockstep@n3"]
# The host's TMPDIR may not exist in the new root.
ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin", "DEBIAN_FRONTEND": "noninteractive", "LC_ALL": "C.UTF-8", "TMPDIR": "/tmp"}


def succeed(*command, code=0):
    ended, out, errors = process.run(command, seconds=600, environment=ENVIRONMENT)
    assert ended == code, f"{command}: exit {ended}\n{out}{errors}"
    return out + errors


def package(name, folder=PACKAGES):
    found = list(folder.glob(f"{name}_*.deb"))
    assert len(found) == 1, f"there is no package {name}; run ./dev package"
    return found[0]


def by_hand(command, node):
    return (
        f"runuser -u lockstep -- env STATE_DIRECTORY=/var/lib/lockstep/{node} "
        f"lockstep {command} --config /etc/lockstep/lockstep.toml --node {node}"
    )


class Debian:
    """A new root. Once booted, it has its own loopback network and no other."""

    def __init__(self, folder):
        self.root, self.console = pathlib.Path(folder, "root"), pathlib.Path(folder, "console")
        self.nspawn = self.init = None
        release = platform.freedesktop_os_release()["VERSION_CODENAME"]
        succeed("mmdebstrap", "--variant=minbase", "--include=systemd,systemd-sysv,curl,man-db", release, self.root)
        shutil.copytree(PACKAGES, self.root / "packages", ignore=shutil.ignore_patterns("*.tar"))
        succeed("chroot", self.root, "apt-get", "update")

    def install(self, *names):
        """Install from outside, because only the host reaches Debian's servers."""
        succeed("chroot", self.root, "apt-get", "install", "--yes", "--no-install-recommends", *names)

    def boot(self):
        self.nspawn = process.start(
            [
                "systemd-nspawn",
                "--boot",
                "--private-network",
                "--register=no",
                "--keep-unit",
                "--link-journal=no",
                "--directory",
                self.root,
            ],
            self.console,
        )
        self.init = until(self._find_init, settings.timeout(60), self.console.read_text, pause=0.2)
        self.wait("systemctl is-active multi-user.target")

    def _find_init(self):
        children = pathlib.Path(f"/proc/{self.nspawn.pid}/task/{self.nspawn.pid}/children").read_text().split()
        return next(
            (pid for pid in children if pathlib.Path("/proc", pid, "root", "run/systemd/private").exists()), None
        )

    def halt(self):
        if self.nspawn is not None:
            self.nspawn.send_signal(signal.SIGTERM)
            self.nspawn.wait(settings.timeout(60))
            self.nspawn = None

    def _shell(self, line):
        return ["nsenter", "--all", "--target", self.init, "bash", "-e", "-o", "pipefail", "-c", line]

    def sh(self, line, code=0):
        return succeed(*self._shell(line), code=code).strip()

    def wait(self, line):
        until(
            lambda: process.run(self._shell(line), 60, ENVIRONMENT)[0] == 0,
            settings.timeout(60),
            lambda: line + "\n" + self.sh("journalctl --lines 30"),
            pause=0.2,
        )

    def unit(self, name, field):
        return self.sh(f"systemctl show --value --property {field} {name}")


class Lintian(unittest.TestCase):
    def test_there_are_no_errors_and_no_warnings(self):
        succeed("lintian", "--fail-on", "error,warning", *PACKAGES.glob("*.changes"))


class Release(Case):
    """`./dev release`, in a clone of the newest commit. Each small package must work without the tree."""

    def build_typescript(self, made, project):
        """With the packaged program, and with the library from its tarball."""
        programs.run("dpkg-deb", "--extract", next(made.glob("lockstep_*.deb")), project)
        lockstep = project / "usr/bin/lockstep"
        programs.run(lockstep, "machine", "new", "seats", "--typescript", directory=project)
        shutil.rmtree(project / "lockstep-machine")
        programs.run(
            "tar",
            "-xf",
            next(made.glob("lockstep-machine-*.tgz")),
            "--transform=s/^package/lockstep-machine/",
            directory=project,
        )
        typescript.npm_install(project)
        for words in (["build", "seats.ts"], ["test", "seats.so", "seats.txt"]):
            programs.run(lockstep, "machine", *words, directory=project)

    def check_sboms(self, made):
        def versions(artifact):
            components = json.loads(next(made.glob(f"*-{artifact}.cdx.json")).read_text())["components"]
            return {component["name"]: component.get("version") for component in components}

        packages, image = versions("debian*"), versions("image")
        self.assertLessEqual({"libsqlite3-dev", "libxxhash-dev", "musl", "quickjs-ng"}, set(packages))
        self.assertIn(f" {packages['quickjs-ng']},", (settings.SOURCE / "SECURITY.md").read_text())
        self.assertLessEqual(packages.items(), image.items())
        self.assertLessEqual({"libc6", "liblmdb0", "lockstep", "rclone"}, set(image))
        self.assertIn("openssl", versions("linux-*"))

    def test_all_files_of_a_release_are_made_from_a_clean_checkout_and_work(self):
        tree, folder = pathlib.Path(self.directory, "tree"), pathlib.Path(self.directory)
        programs.git(folder, "clone", settings.SOURCE, tree)
        (tree / "stray").touch()
        code, _, errors = process.run([tree / "dev", "release"], seconds=600)  # with the PATH that has Node.js 26
        self.assertEqual((code, "the checkout has changes" in errors), (2, True), errors)
        (tree / "stray").unlink()
        say(programs.run(tree / "dev", "release").rpartition("\n\n")[2])
        made, version = tree / "build/release", programs.run(tree / "tools/dist/version.py").strip()
        self.assertEqual(
            programs.run("sha256sum", "--check", "SHA256SUMS", directory=made).count(": OK"),
            len(list(made.iterdir())) - 1,
        )
        self.check_sboms(made)
        programs.run(
            "/usr/bin/python3",
            "-c",
            "import lockstep; lockstep.Client",
            env={"PYTHONPATH": str(next(made.glob("*.whl")))},
        )
        protobuf = node.package() / "node_modules/@bufbuild/protobuf"  # the client's dependency, without a registry
        programs.run(
            "npm", "install", "--offline", "--prefix", folder, protobuf, made / f"lockstep-client-{version}.tgz"
        )
        programs.run("node", "-e", "require('lockstep-client').Client.name", directory=folder)
        self.build_typescript(made, folder / "typescript")
        for archive in (f"lockstep-state-{version}.crate", f"lockstep-{version}.tgz"):
            with tarfile.open(made / archive) as opened:
                opened.extractall(folder)
        with rust.with_prost() as environment:
            crate = folder / f"lockstep-state-{version}"
            programs.run("cargo", "check", "--offline", "--all-features", directory=crate, env=environment)
        self.assertEqual(programs.run("diff", "--recursive", folder / "lockstep", tree / "tools/dist/chart"), "")


class Installed(Case):
    def setUp(self):
        super().setUp()
        self.debian = Debian(self.directory)
        self.sh, self.wait, self.unit = self.debian.sh, self.debian.wait, self.debian.unit
        self.addCleanup(self.debian.halt)

    def wait_healthy(self):
        for port in (7601, 7602, 7603):
            self.wait(f"curl --fail --silent 127.0.0.1:{port}/readyz")
        for unit in UNITS:
            self.wait(f"systemctl status {unit} | grep 'Status: \"Working normally; '")

    def pids(self):
        return [self.unit(unit, "MainPID") for unit in UNITS]

    def active_machine(self):
        return re.search(r'lockstep_machine_info{.*sha256="(\w+)"', self.sh("curl --silent 127.0.0.1:7601/metrics"))[1]

    def test_a_cluster_lives_from_its_installation_to_the_purge(self):
        shutil.copy(package("lockstep", programs.next_level_packages("debs")), self.debian.root / "packages/next.deb")
        self.debian.install(f"/packages/{package('lockstep').name}")
        self.debian.boot()
        for step in (
            self.refuse_to_start,
            self.start,
            self.show_manuals,
            self.confine,
            self.back_up,
            self.survive_kills,
            self.serve_libraries,
            self.serve_etcd_api,
            self.run_sql,
            self.reboot,
            self.upgrade,
            self.recover_alone,
            self.go_back_too_late,
            self.found_own_cluster,
            self.run_shards,
            self.purge,
        ):
            say(step.__name__.replace("_", " "))
            step()

    def refuse_to_start(self):
        self.sh("systemctl start lockstep@n1", code=1)
        self.wait("journalctl --unit lockstep@n1 | grep 'lockstep: serve: /etc/lockstep/lockstep.toml'")
        self.wait(
            "test $(systemctl show --value --property NRestarts lockstep@n1) -gt 0"
        )  # a missing file may still come
        self.sh("echo 'no setting' >/etc/lockstep/lockstep.toml")
        self.wait("systemctl is-failed lockstep@n1")
        self.assertEqual([self.unit("lockstep@n1", field) for field in ("ExecMainStatus", "SubState")], ["2", "failed"])

    def start(self):
        self.sh("cp /usr/share/lockstep/lockstep.toml /etc/lockstep/")
        self.sh(
            "for node in n1 n2 n3; do echo LOCKSTEP_MIX_BUILDS=1 >/etc/lockstep/$node.env; done"
        )  # this may be a development build
        self.sh(by_hand("config check", "n1"))
        self.sh("systemctl enable --now lockstep@n1")  # returns without a leader
        self.assertRegex(self.unit("lockstep@n1", "StatusText"), "^No cluster yet; waiting for n2 and n3")
        self.sh("systemctl enable --now lockstep@n2 lockstep@n3; lockstep cluster init")
        self.wait_healthy()
        self.assertEqual(self.sh("lockstep propose put greeting hello"), "ok")
        self.assertEqual(self.sh("stat --format '%U %a' /var/lib/lockstep/n1"), "lockstep 700")
        lines = map(
            json.loads, self.sh("journalctl --identifier lockstep --unit lockstep@n1 --output json").splitlines()
        )
        self.assertEqual(
            [line["PRIORITY"] for line in lines if line["MESSAGE"].startswith("n1 server: started")], ["6"]
        )

    def show_manuals(self):
        for page in ("lockstep", "lockstep.toml", "lockstep-sim"):
            self.assertIn("SEE ALSO", self.sh(f"man {page}"))
        self.assertIn("lockstep", self.sh(". /usr/share/bash-completion/completions/lockstep; complete -p lockstep"))

    def confine(self):
        self.assertEqual(self.sh("systemd-analyze verify lockstep@n1.service"), "")
        say(self.sh("systemd-analyze security --threshold=20 lockstep@n1 | tail -n 1"))
        self.assertIn("Seccomp:\t2", self.sh(f"cat /proc/{self.pids()[0]}/status"))
        self.wait("test $(lockstep status --wide | grep -c -w memory) = 2")  # the followers still share memory

    def back_up(self):
        self.assertEqual(self.sh("systemd-analyze verify lockstep-backup.service"), "")
        self.assertEqual(self.sh("systemd-analyze verify lockstep-offsite.service lockstep-offsite.timer"), "")
        self.sh("echo 'BACKUP_FLAGS=--keep 30d' >/etc/lockstep/backup.env; systemctl enable --now lockstep-backup")
        self.wait("lockstep status | grep 'The continuous backup is'")
        self.sh("lockstep backup verify --restore /var/lib/lockstep-backup")

    def survive_kills(self):
        before = self.pids()
        self.sh("systemctl reload lockstep@n1")
        self.sh(f"kill -9 $(cat /proc/{before[0]}/task/*/children)")  # only the machine
        self.sh(f"kill -9 {before[1]}")
        self.wait("test $(systemctl show --value --property NRestarts lockstep@n2) = 1")
        self.wait_healthy()
        self.sh(f"kill -STOP {before[2]}")
        self.wait("journalctl --unit lockstep@n3 | grep 'Watchdog timeout'")
        self.wait("test $(systemctl show --value --property NRestarts lockstep@n3) = 1")
        self.wait_healthy()
        self.assertEqual(self.pids()[0], before[0])  # n1 has fed its watchdog all the time
        self.sh("systemctl stop lockstep@n1")
        self.assertEqual(self.unit("lockstep@n1", "Result"), "success")
        self.sh("systemctl restart --no-block lockstep@n2")  # the cluster cannot spare n2 now
        self.wait("curl --silent 127.0.0.1:7602/metrics | grep stop_waits")
        waiting = self.pids()[1]
        self.sh("lockstep propose put restart waits --to 127.0.0.1:7402; systemctl start lockstep@n1")
        until(lambda: self.pids()[1] not in (waiting, "0"), settings.timeout(60), "n2 restarts", pause=0.2)
        self.wait_healthy()

    def upgrade(self):
        """With the commands of docs/upgrading.md, while a client counts."""
        each_node, at_the_end = guide_blocks("upgrading.md", "With apt and systemd", "sh")
        pids, machine, today = self.pids(), self.active_machine(), self.sh("lockstep version")
        self.sh(
            "systemd-run --unit counter sh -c 'while [ ! -e /run/enough ]; do echo incr count 1; sleep 0.02; done | "
            "lockstep propose - --timeout 10m --to 127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403 >/run/counts'"
        )
        self.assertIn("Restart one node", self.sh("dpkg --install /packages/next.deb"))
        self.assertEqual(self.pids(), pids)
        self.sh(f"kill -9 $(cat /proc/{pids[0]}/task/*/children)")  # the next machine must be of the node's old build
        self.wait(f"readlink /proc/$(cat /proc/{pids[0]}/task/*/children | tr -d ' ')/exe | grep deleted")
        for file in ("next.deb", package("lockstep").name, "next.deb"):
            for number in (1, 2, 3):
                self.sh(f"PACKAGE=/packages/{file} NODE=n{number} MONITOR_PORT=760{number}\n{each_node}")
            self.assertEqual(self.sh("lockstep version") == today, file != "next.deb")
            self.wait('lockstep status | grep -F "The cluster runs $(lockstep version)."')
        self.wait("lockstep status | grep finalize-upgrade")
        self.assertEqual(self.active_machine(), machine)
        self.sh(at_the_end)
        until(lambda: self.active_machine() != machine, settings.timeout(60), "the new kv is active", pause=0.5)
        self.sh("touch /run/enough")
        self.wait("! systemctl is-active counter")
        counts = list(map(int, self.sh("cat /run/counts").split()))
        self.assertEqual(
            (self.unit("counter", "Result"), sorted(counts)),
            ("success", list(range(1, int(self.sh("lockstep query get count")) + 1))),
        )
        say(f"{len(counts)} commands, none lost or refused")
        self.wait(f"lockstep backup verify --restore /var/lib/lockstep-backup | grep {self.active_machine()[:12]}")

    def go_back_too_late(self):
        self.sh(f"dpkg --install /packages/{package('lockstep').name}")
        self.assertIn("use lockstep", self.sh(by_hand("config check", "n1"), code=2))
        self.sh("systemctl restart lockstep@n1", code=1)
        self.assertEqual([self.unit("lockstep@n1", field) for field in ("ExecMainStatus", "SubState")], ["2", "failed"])
        self.wait("journalctl --unit lockstep@n1 | grep 'use lockstep'")

    def serve_libraries(self):
        names = ("liblockstep-client1", "liblockstep-dev", "python3-lockstep")
        self.debian.install("gcc", "libc6-dev", "pkg-config", *(f"/packages/{package(name).name}" for name in names))
        self.assertIn(
            "reply=b'1'",
            self.sh(
                """python3 -c 'import lockstep.v1.lockstep_pb2_grpc, lockstep.v1.admin_pb2_grpc, """
                """lockstep.v1.jobs_pb2_grpc, lockstep.v1.shards_pb2_grpc; """
                """print(lockstep.Client().propose("incr visits 1"))'"""
            ),
        )
        self.assertEqual(installation.missing_files(self.debian.root / "usr"), [])
        self.assertEqual(installation.broken_links(self.debian.root / "usr"), [])
        metadata = """import importlib.metadata as m; print(m.metadata("lockstep")["License"])"""
        self.assertEqual(self.sh(f"python3 -c '{metadata}'"), "Apache-2.0")

        (self.debian.root / "srv/ask.c").write_text(installation.CLIENT)
        self.assertEqual(self.sh("cd /srv; cc ask.c -o ask $(pkg-config --cflags --libs lockstep-client); ./ask"), "")
        self.assertEqual(self.sh("lockstep query get from"), "C")
        self.sh(
            "cd /srv; cp -r /usr/share/doc/liblockstep-dev/examples/bank/* .; grep '^cc ' README.md | sh -e; "
            "lockstep-sim --machine ./bank.so --seeds 2"
        )
        self.sh("echo '#include <lockstep/service.h>\n#include <lockstep/wire.h>' | cc -fsyntax-only -x c -")
        self.sh("""cd /srv/rust; test -f "$(grep '^lockstep-state' Cargo.toml | cut -d'"' -f2)/lib.rs" """)

    def serve_etcd_api(self):
        """By JSON, so that the installed transcoder is loaded, too."""
        self.sh("test -s /usr/share/lockstep/etcd-api/etcd.proto -a -s /usr/share/lockstep/etcd-api/mvcc.proto")
        self.assertIn(
            '"revision":"2"',
            self.sh(
                "cd /srv; lockstep local --machine etcd-api --port 8401 >local.log 2>&1 & trap 'kill $!; wait' EXIT; "
                "curl --fail --retry 60 --retry-delay 1 --retry-all-errors 127.0.0.1:8401/health; "
                """curl --fail 127.0.0.1:8401/v3/kv/put -d '{"key":"aw=="}'"""
            ),
        )

    def run_sql(self):
        self.sh("test -s /usr/share/lockstep/sql/sql.proto && pkg-config --exists lockstep-sql")
        self.assertIn("42", self.sh("echo '? SELECT 6 * 7' | lockstep machine run sql"))
        self.sh("cd /srv; lockstep machine new holds --sql && lockstep machine build holds.c")

    def reboot(self):
        self.debian.halt()
        self.debian.boot()
        self.wait_healthy()
        self.assertEqual(self.sh("lockstep query get greeting"), "hello")

    def recover_alone(self):
        self.sh("systemctl stop lockstep@n1 lockstep@n2 lockstep@n3")
        self.sh(by_hand("recover --confirm demo", "n1"))
        self.sh("systemctl start lockstep@n1")
        self.wait("systemctl status lockstep@n1 | grep 'Working normally; n1 leads'")

        # The old nodes return, and systemd must not restart them once they have yielded.
        self.sh("systemctl start --no-block lockstep@n2 lockstep@n3")
        for unit in UNITS[1:]:
            self.wait(f"systemctl is-failed {unit}")
            self.assertEqual([self.unit(unit, field) for field in ("ExecMainStatus", "SubState")], ["7", "failed"])
            self.wait(f"journalctl --unit {unit} | grep 'cluster was replaced'")

    def found_own_cluster(self):
        """A single node, with the user's own machine, with TLS, and with a journal outside the unit's folders."""
        self.sh("systemctl stop lockstep@n1")
        (self.debian.root / "etc/lockstep/lockstep.toml").write_text(OWN_CLUSTER)
        self.sh(
            "cd /etc/lockstep; cp /srv/bank.so .; lockstep cert ca; lockstep cert node solo; lockstep cert client ops; "
            "chown lockstep: tls/solo.key; install -d -o lockstep /srv/journals"
        )
        self.sh("systemctl start lockstep@solo", code=1)
        self.wait("journalctl --unit lockstep@solo | grep ReadWritePaths=/srv/journals")
        self.sh(
            "mkdir /etc/systemd/system/lockstep@.service.d; cd $_; "
            "printf '[Service]\\nReadWritePaths=/srv/journals\\n' >override.conf; systemctl daemon-reload"
        )
        self.sh("runuser -u lockstep -- lockstep cluster init")
        self.wait("cd /etc/lockstep/tls; lockstep propose open alice --ca ca.pem --certificate ops.pem --key ops.key")
        self.sh("rm -r /etc/systemd/system/lockstep@.service.d")

    def run_shards(self):
        """Two shards of one node each, with TLS, and a backup of the second.

        The relays run under the unit's restrictions.
        """
        self.sh("systemctl stop lockstep@solo")
        shutil.copy(settings.SOURCE / "extensions/entities/tests/system/runners.c", self.debian.root / "srv")
        self.sh(
            "cd /etc/lockstep; lockstep machine build --native /srv/runners.c; "
            "lockstep cert client relay; chown lockstep: tls/{relay,ops}.key"
        )
        ops = "export LOCKSTEP_CA=tls/ca.pem LOCKSTEP_CERTIFICATE=tls/ops.pem LOCKSTEP_KEY=tls/ops.key; ".replace(
            "tls/", "/etc/lockstep/tls/"
        )
        for n in (1, 2):
            (self.debian.root / f"etc/lockstep/s{n}.toml").write_text(SHARD.format(n=n))
            self.sh(
                f"cd /etc/lockstep; lockstep cert node s{n}n1 --config s{n}.toml; chown lockstep: tls/s{n}n1.key; "
                f"echo CONFIG=/etc/lockstep/s{n}.toml >s{n}n1.env"
            )
            self.sh(ops + f"systemctl start lockstep@s{n}n1; lockstep cluster init --to 127.0.0.1:740{n}")
            self.wait(f"curl --fail --silent 127.0.0.1:760{n}/readyz")
        self.sh(ops + "lockstep shard add 127.0.0.1:7402; lockstep shard rebalance")
        self.sh(ops + "for key in $(seq 20); do lockstep ask runner/$key pass to=2; done")
        self.wait(ops + """lockstep show runner/2 -o json | grep '"batons":20'""")

        self.sh(ops + "lockstep backup create --to /tmp/shards")
        self.assertIn("shard-2/", self.sh("lockstep backup verify /tmp/shards"))

    def purge(self):
        self.assertIn("data stays in /var/lib/lockstep", self.sh("apt-get purge --yes lockstep"))
        self.sh("curl --silent 127.0.0.1:7601/livez", code=7)
        self.assertEqual(self.sh("find /etc/systemd /lib/systemd /usr/bin -name 'lockstep*'"), "")
        self.sh("test -s /var/lib/lockstep/n1/data.mdb -a -s /etc/lockstep/lockstep.toml")


OWN_CLUSTER = """
cluster = "bank"
machine = "/etc/lockstep/bank.so"
[node.solo]
client = "127.0.0.1:7401"
peer = "127.0.0.1:7501"
listen_monitor = "127.0.0.1:7601"
[storage]
journal_dir = "/srv/journals"
[tls]
[access]
ops = ["write"]
"""

SHARD = """
cluster = "bank"
machine = "/etc/lockstep/runners.so"
allow_shards = true
[node.s{n}n1]
client = "127.0.0.1:740{n}"
peer = "127.0.0.1:750{n}"
listen_monitor = "127.0.0.1:760{n}"
[tls]
[access]
ops = ["monitor", "read", "write", "operate", "backup"]
relay = ["monitor", "read", "write", "shard"]
"""

if __name__ == "__main__":
    main()
