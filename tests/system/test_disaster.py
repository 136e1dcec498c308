# SPDX-License-Identifier: Apache-2.0
"""Follows docs/disaster-recovery.md with two sites and an S3 server. `./dev test long endurance` runs this file.

The data loss and the recovery time are printed for the guide, and are never asserted.
"""

import json
import os
import pathlib
import re
import shutil
import subprocess
import threading
import time
import urllib.request

import yaml

from harness import conda, privileges, process, settings
from harness.case import Case, main, say
from harness.guides import guide_blocks
from harness.sites import BACKUP_HOSTS, DIST, FIRST_SITE, SECOND_SITE, Bucket, Host, address, rclone_directory
from harness.waiting import until

GUIDE = "disaster-recovery.md"
COMMANDS_PER_SECOND = 100
KEYS, VALUE_BYTES = 50_000, 200
DAY_SECONDS = 86400
TIMEOUT_SECONDS = settings.timeout(30)

SHARED_SETTINGS = f"""
[tls]
[access]
ops = ["monitor", "read", "write", "operate", "backup"]
[limits]
ring = "16MiB"
[raft]
election_timeout = "{settings.timeout(1.5):g}s" # the leader outlasts a stall of the host
[transport]
shared_memory = "off" # it would bypass the delay
"""


def configuration(sections):
    return f'cluster = "demo"\nmachine = "kv"\n{sections}{SHARED_SETTINGS}'


def node_sections(names):
    return "".join(f'[node.{name}]\nclient = "{address(name)}:7401"\npeer = "{address(name)}:7501"\n' for name in names)


def endpoints(names):
    return ",".join(f"{address(name)}:7401" for name in names)


def last_position(verified):
    """Read the output of `lockstep backup verify`."""
    return int(re.search(r"holds .* position (\d+)", verified)[1])


class Increments:
    """A client that increments a counter at a fixed rate, whether or not the replies keep up."""

    def __init__(self, host, nodes):
        self.sent = 0
        self.replies = []  # the counter's value, and the time of the reply
        self._is_stopping = threading.Event()
        self.popen = subprocess.Popen(
            process.dies_with_us(["lockstep", "propose", "-", "--to", endpoints(nodes), "--timeout", "5m"]),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=process.clean_environment(host.environment),
            bufsize=0,
        )
        self._writer = threading.Thread(target=self._write, daemon=True)
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._writer.start()
        self._reader.start()

    def _write(self):
        began = time.monotonic()
        while not self._is_stopping.wait(began + self.sent / COMMANDS_PER_SECOND - time.monotonic()):
            self.popen.stdin.write(b"incr counter 1\n")
            self.sent += 1
        self.popen.stdin.close()

    def _read(self):
        with self.popen.stdout as replies:
            for line in replies:
                self.replies.append((int(line), time.monotonic()))

    def wait_for(self, count):
        """Wait for this many further replies."""
        goal = len(self.replies) + count
        until(lambda: len(self.replies) >= goal, TIMEOUT_SECONDS, "replies to the load")

    def stop(self, kill=False):
        """Return the client's exit code."""
        self._is_stopping.set()
        self._writer.join()
        code = process.end(self.popen) if kill else self.popen.wait(TIMEOUT_SECONDS)
        self._reader.join()
        return code


class SitesCase(Case):
    """Starts with the first site and its continuous backup, and with the files that the guide asks you to prepare."""

    def setUp(self):
        super().setUp()
        privileges.require_namespaces()
        directory = pathlib.Path(self.directory)
        self.bucket = Bucket(directory / "s3")
        self.addCleanup(self.bucket.close)

        self.hosts = {name: Host(directory / name) for name in (*FIRST_SITE, *SECOND_SITE, *BACKUP_HOSTS, "admin")}
        for host in self.hosts.values():
            self.addCleanup(self.close_host, host)
        self.admin, self.backup1, self.backup2 = (self.hosts[name] for name in ("admin", *BACKUP_HOSTS))

        self.write_configurations()
        self.issue_certificates()
        self.configure_backups()

        for name in FIRST_SITE:
            self.hosts[name].run(f"systemctl enable --now lockstep@{name}")
        self.admin.run(f"lockstep cluster init --to {endpoints(FIRST_SITE)} --timeout 1h")
        self.backup1.run("systemctl enable --now lockstep-backup")

    def close_host(self, host):
        if self.failed():
            say(host.journal())
        host.close()

    def write_configurations(self):
        (sections,) = guide_blocks(GUIDE, "Before you start", "toml")
        self.with_learner = configuration(node_sections(FIRST_SITE) + sections.partition("[node.n5]")[0])

        for name in (*FIRST_SITE, "admin"):
            self.hosts[name].write("/etc/lockstep/lockstep.toml", configuration(node_sections(FIRST_SITE)))
        for name in ("n4", "admin"):
            self.hosts[name].write("/etc/lockstep/second-site.toml", configuration(sections))
        for name in ("n5", "n6"):
            self.hosts[name].write("/etc/lockstep/lockstep.toml", configuration(sections))

    def issue_certificates(self):
        self.admin.run("cd /etc/lockstep && lockstep cert ca && lockstep cert client ops")
        for name in (*FIRST_SITE, *SECOND_SITE):
            file = "lockstep.toml" if name in FIRST_SITE else "second-site.toml"
            self.admin.run(f"cd /etc/lockstep && lockstep cert node {name} --config {file}")

        for host in self.hosts.values():
            if host is not self.admin:
                shutil.copytree(self.admin.path("/etc/lockstep/tls"), host.path("/etc/lockstep/tls"))

    def configure_backups(self):
        password = self.admin.run("openssl rand -base64 30 | rclone obscure -").strip()
        (shown,) = guide_blocks(GUIDE, "Encryption and credentials", "ini")
        text = shown.replace("https://s3.example.org", self.bucket.url).replace("OBSCURED_PASSWORD", password)
        for name, key in (("backup1", "first"), ("backup2", "second"), ("n4", "second")):
            self.hosts[name].write("/etc/lockstep/rclone.conf", re.sub("KEY_ID|SECRET_KEY", key, text))

        self.backup1.write("/etc/lockstep/backup.env", f"LOCKSTEP_ENDPOINTS={endpoints(FIRST_SITE)}\n")
        self.backup2.write("/etc/lockstep/backup.env", f"LOCKSTEP_ENDPOINTS={endpoints(SECOND_SITE)}\n")

    def follow(self, heading, number=0):
        """Run a block of the guide, each command on the host that the last comment names. Returns all output."""
        output = ""
        for line in guide_blocks(GUIDE, heading, "sh")[number].splitlines():
            if line.startswith("# on "):
                host = self.hosts[line.removeprefix("# on ")]
            else:
                output += self.enter(host, line)
        return output

    def enter(self, host, command):
        """Run a command, and react to it as the guide says."""
        say(f"{host.name}$ {command}")
        if "lockstep recover" in command:
            command += " --confirm demo"

        code, output = host.try_run(command)
        gap = re.search(r"restore with (--until \d+)", output)
        if code != 0 and gap:
            say(output)
            code, output = host.try_run(f"{command} {gap[1]}")

        self.assertEqual(code, 0, f"{command}: {output}")
        return output

    def ask(self, nodes, command):
        return self.admin.run(f"lockstep {command} --to {endpoints(nodes)} --timeout 5m")

    def back_up(self, host, nodes):
        """Write a command, and wait until this host's continuous backup has it. Returns its position."""
        position = json.loads(self.ask(nodes, "propose put marker x -o json"))["position"]

        def has_position():
            listed = host.try_run("lockstep backup verify --list /var/lib/lockstep-backup")[1]
            ends = re.findall(r"to +position (\d+)", listed)
            return ends and int(ends[-1]) >= position

        until(has_position, TIMEOUT_SECONDS, host.journal, pause=0.5)
        return position

    def copied_at(self, host):
        """The value of the metric, or 0 if there is none."""
        file = host.path("/var/lib/lockstep-offsite/metrics")
        return int(file.read_text().split()[-1]) if file.exists() else 0


class LosingASite(SitesCase):
    def setUp(self):
        super().setUp()
        lines = (f"put key/{number} {self.random.randbytes(VALUE_BYTES // 2).hex()}\n" for number in range(KEYS))
        self.admin.write("/var/lib/keys", "".join(lines))
        self.ask(FIRST_SITE, "propose - </var/lib/keys")

    def increments(self, nodes):
        load = Increments(self.admin, nodes)
        self.addCleanup(load.stop, kill=True)
        load.wait_for(COMMANDS_PER_SECOND)
        return load

    def counter(self, nodes):
        return int(self.ask(nodes, "query get counter"))

    def cluster_id(self, nodes):
        return json.loads(self.ask(nodes, "propose put marker x -o json"))["cluster_id"]

    def http_status(self, node, cluster_id):
        """Send a command with the cluster id as its precondition."""
        return self.admin.run(
            "curl --silent --output /dev/null --write-out '%{http_code}' "
            "--cacert $LOCKSTEP_CA --cert $LOCKSTEP_CERTIFICATE --key $LOCKSTEP_KEY "
            f"--header 'lockstep-cluster-id: {cluster_id}' --header 'Content-Type: application/octet-stream' "
            f"--data 'put marker x' https://{address(node)}:7401/v1/propose"
        )

    def add_learner(self):
        self.hosts["n4"].write("/etc/lockstep/first-site.toml", self.with_learner)
        self.follow("Adding the learner")

        (step,) = guide_blocks(GUIDE, "Watching the lag", "")
        command, *shown = step.removeprefix("$ ").splitlines()
        self.wait_for_status(command, [line.removesuffix("...") for line in shown])

    def wait_for_status(self, command, phrases):
        def status():
            return " ".join(self.admin.try_run(command)[1].split())

        def has_phrases():
            text = status()
            return all(" ".join(phrase.split()) in text for phrase in phrases)

        until(has_phrases, TIMEOUT_SECONDS, status, pause=0.5)

    def lose_first_site(self, load):
        """The hosts go silent, and their client with them."""
        for name in (*FIRST_SITE, "backup1"):
            self.hosts[name].freeze()
        load.stop(kill=True)

    def fail_over(self, heading, load, safe_value):
        """safe_value: a value of the counter that is known to have left the first site."""
        # The recovery time includes an election, so measure it with the default timeout. No stall deposes a lone voter.
        n4 = self.hosts["n4"]
        n4.environment["LOCKSTEP_RAFT_ELECTION_TIMEOUT"] = "300ms"
        began = time.monotonic()
        self.follow(heading)
        recovered = int(self.ask(["n4"], "propose incr counter 0"))
        seconds = time.monotonic() - began

        del n4.environment["LOCKSTEP_RAFT_ELECTION_TIMEOUT"]
        n4.run("systemctl restart lockstep@n4")

        self.assertTrue(safe_value <= recovered <= load.sent, (safe_value, recovered, load.sent))
        self.assertEqual(int(self.ask(["n4"], "query count key/")), KEYS)

        kept = [replied_at for value, replied_at in load.replies if value <= recovered]
        lost = len(load.replies) - len(kept)
        lost_seconds = load.replies[-1][1] - kept[-1]
        say(
            f"measured: {heading}: {lost} acknowledged commands lost, from the last {lost_seconds:.3f} s; "
            f"the first command was acknowledged after {seconds:.1f} s; host load {os.getloadavg()[0]:.0f}"
        )
        return recovered

    def complete_failover(self):
        began = time.monotonic()
        self.follow("Completing the failover")
        say(f"measured: two more voters took {time.monotonic() - began:.1f} s")

        self.bucket.revoke("first")
        self.follow("Completing the failover", 1)

    def bring_old_site_back(self, had_learner):
        """The old site serves again while it finds no successor at a member's address, but cannot reach the bucket."""
        new_id = self.cluster_id(SECOND_SITE)
        self.hosts["n4"].run("systemctl stop lockstep@n4")
        for name in (*FIRST_SITE, "backup1"):
            self.hosts[name].reboot()

        self.ask(FIRST_SITE, "propose put stray x")
        self.assertNotEqual(self.cluster_id(FIRST_SITE), new_id)
        self.assertIn(new_id, self.ask(SECOND_SITE, "status --wide"))
        self.assertEqual([self.http_status(node, new_id) for node in ("n1", "n5")], ["503", "200"])
        both_sites = endpoints(FIRST_SITE + SECOND_SITE)
        self.admin.run(f"LOCKSTEP_CLUSTER_ID={new_id} lockstep propose put required x --to {both_sites} --timeout 5m")
        self.assertEqual(int(self.ask(SECOND_SITE, "query count required")), 1)
        self.assertEqual(int(self.ask(SECOND_SITE, "query count stray")), 0)
        until(lambda: "status code: 403" in self.backup1.journal(), TIMEOUT_SECONDS, self.backup1.journal)

        self.hosts["n4"].run("systemctl start lockstep@n4")
        if had_learner:
            self.assertEqual([self.hosts[name].wait_exit(f"lockstep@{name}") for name in FIRST_SITE], [7, 7, 7])
        verdict = "split_brain" if had_learner else "demo: working normally"
        self.wait_for_status(f"lockstep status --to {endpoints(SECOND_SITE)}", [verdict])

        self.follow("Keeping the old site down")
        listed = self.hosts["n1"].run("lockstep inspect /var/lib/lockstep/n1.old --commands --from 1 | grep stray")
        self.assertIn("put stray x", listed)

    def fail_back(self, load, recovered):
        for name in FIRST_SITE:
            self.hosts[name].write("/etc/lockstep/lockstep.toml", self.with_learner)

        # The first site's files do not list this node. The command is rejected only if n6 already leads.
        self.admin.try_run(f"lockstep leader transfer n6 --to {endpoints(SECOND_SITE)}")
        self.wait_for_status(f"lockstep status --to {endpoints(SECOND_SITE)}", ["n6 has led"])

        cluster_id = self.cluster_id(SECOND_SITE)
        began = time.monotonic()
        self.follow("Failing back")
        seconds = time.monotonic() - began
        self.follow("Failing back", 1)

        load.wait_for(COMMANDS_PER_SECOND)
        self.assertEqual(load.stop(), 0)
        values = [value for value, _ in load.replies]
        self.assertEqual(values, list(range(recovered + 1, recovered + load.sent + 1)))
        self.assertEqual(self.counter(FIRST_SITE), recovered + load.sent)
        self.assertEqual(self.cluster_id(FIRST_SITE), cluster_id)

        times = [replied_at for _, replied_at in load.replies if replied_at >= began]
        pause = max(later - earlier for earlier, later in zip(times, times[1:]))
        say(f"measured: failing back took {seconds:.1f} s; the longest pause between replies was {pause:.2f} s")

        # The bucket now has both incarnations, and the drill must take the new one.
        position = self.back_up(self.backup2, FIRST_SITE)
        self.backup2.run("systemctl stop lockstep-offsite.timer")
        self.backup2.run("systemctl start lockstep-offsite")
        verified = self.follow("Restore drill")
        self.assertIn(f"id {cluster_id}", verified)
        self.assertGreaterEqual(last_position(verified), position)

    def return_to_first_site(self, recovered, had_learner):
        load = self.increments(["n4"])
        self.complete_failover()
        self.bring_old_site_back(had_learner)
        self.fail_back(load, recovered)

    def test_the_learner_takes_over_and_the_first_site_gets_the_cluster_back(self):
        for name in FIRST_SITE:
            self.hosts[name].write("/etc/lockstep/lockstep.toml", self.with_learner)
            self.hosts[name].run(f"systemctl restart lockstep@{name}")
        load = self.increments(FIRST_SITE)
        safe_value = self.counter(FIRST_SITE)
        self.back_up(self.backup1, FIRST_SITE)
        self.follow("Copying with systemd")
        self.add_learner()

        # A silent learner is reported, and delays no command.
        self.hosts["n4"].freeze()
        self.wait_for_status(f"lockstep status --to {endpoints(FIRST_SITE)}", ["member_unreachable", "n4 does not"])
        load.wait_for(COMMANDS_PER_SECOND)
        self.hosts["n4"].reboot()
        self.wait_for_status(f"lockstep status --to {endpoints(FIRST_SITE)}", ["demo: working normally"])
        load.wait_for(5 * COMMANDS_PER_SECOND)

        self.lose_first_site(load)
        recovered = self.fail_over("From the learner", load, safe_value)

        self.return_to_first_site(recovered, had_learner=True)
        self.add_learner()

    def test_the_bucket_restores_the_service_and_the_first_site_gets_the_cluster_back(self):
        load = self.increments(FIRST_SITE)
        safe_value = self.counter(FIRST_SITE)
        position = self.back_up(self.backup1, FIRST_SITE)
        self.follow("Copying with systemd")
        self.assertGreaterEqual(last_position(self.follow("Restore drill")), position)

        # The worst moment for a disaster is when the next copy is due.
        timer = self.backup1.timer
        until(lambda: timer.runs >= 2, timer.period_seconds + TIMEOUT_SECONDS, self.backup1.journal)
        self.lose_first_site(load)
        recovered = self.fail_over("From the bucket", load, safe_value)

        self.return_to_first_site(recovered, had_learner=False)


class Offsite(SitesCase):
    def setUp(self):
        super().setUp()
        self.position = self.back_up(self.backup1, FIRST_SITE)
        self.backup1.write("/etc/lockstep/offsite.env", "OFFSITE_REMOTE=offsite:demo\n")
        self.local = self.backup1.path("/var/lib/lockstep-backup")

    def rclone(self, command):
        return self.backup1.run(f"rclone --config /etc/lockstep/rclone.conf {command}")

    def objects(self):
        return set(self.rclone("lsf --recursive --files-only offsite:demo").split())

    def plant(self, names):
        """Add objects to the bucket that the backup host does not have."""
        for name in names:
            self.backup1.write(f"/var/lib/planted/{name}", "x")
        self.rclone("move /var/lib/planted offsite:demo")

    def copy(self):
        """Run the service, with its daily steps. Returns the exit code and the output."""
        self.backup1.path("/var/lib/lockstep-offsite/expired").unlink(missing_ok=True)
        return self.backup1.try_run("systemctl start lockstep-offsite")

    def check_copy_fails(self, message):
        """A copy that fails deletes nothing, and does not advance the metric."""
        objects, copied_at = self.objects(), self.copied_at(self.backup1)
        code, output = self.copy()
        self.assertNotEqual(code, 0, output)
        self.assertIn(message, output)
        self.assertEqual((self.objects(), self.copied_at(self.backup1)), (objects, copied_at))

    def test_the_bucket_loses_only_files_that_are_superseded_or_have_expired(self):
        self.backup1.run("systemctl stop lockstep-backup")
        self.assertEqual(self.copy(), (0, ""))
        needed = self.objects()
        self.assertNotIn(b"marker", self.bucket.contents())

        # The names below have the form of real ones.
        log = next(name for name in needed if "/log-" in name)
        self.assertRegex(log, r"^[0-9a-f]{16}/log-\d+-\d+-\d+-\d+(-change)?$")
        other = "00000000000000aa"
        superseded = {f"{other}/log-9-9-5-77", f"{other}/log-10-12-5-77-change", "points/3-9-5-77"}
        history = {f"{log.partition('/')[0]}/log-0-0-5-77"}  # precedes every base of this cluster
        foreign = {
            f"{other}/base-8-77",
            f"{other}/log-9-12-5-77-change",
            f"{other}/log-12-13-5-77",
            f"{other}/log-10-11-5-78",
            f"shard-2/{other}/log-10-11-5-77",
            "points/3-10-5-77",
            "points/4-1-5-77",
        }
        permanent = foreign | {f"{other}/plugins/ab.so", f"staging/{other}/base-8-77"}
        self.plant(superseded | history | permanent)
        self.assertEqual(self.copy(), (0, ""))
        self.assertEqual(self.objects(), needed | history | permanent)

        self.bucket.age(29 * DAY_SECONDS)
        self.assertEqual(self.copy(), (0, ""))
        self.assertEqual(self.objects(), needed | history | permanent)

        # All objects are now old, but none may expire while the host has no intact backup.
        self.bucket.age(31 * DAY_SECONDS)
        intact = self.local.rename(self.local.with_name("intact"))
        self.local.mkdir()
        self.check_copy_fails("has no base yet")

        shutil.copytree(intact, self.local, dirs_exist_ok=True)
        for base in self.local.glob("*/base-*"):
            base.write_bytes(bytes(base.stat().st_size))
        self.check_copy_fails("backup verify")

        shutil.copytree(intact, self.local, dirs_exist_ok=True)
        self.backup1.write("/etc/lockstep/offsite.env", "OFFSITE_REMOTE=offsite:demo\nOFFSITE_KEEP=off\n")
        self.check_copy_fails("set it to a number of days")

        self.backup1.write("/etc/lockstep/offsite.env", "OFFSITE_REMOTE=offsite:demo\n")
        self.assertEqual(self.copy(), (0, ""))
        self.assertEqual(self.objects(), needed | permanent)

    def test_an_accidentally_empty_cluster_does_not_expire_the_real_one(self):
        self.backup1.run("systemctl stop lockstep-backup")
        self.assertEqual(self.copy(), (0, ""))
        real = self.objects()
        (real_id,) = {name.partition("/")[0] for name in real}
        self.bucket.age(31 * DAY_SECONDS)

        for name in SECOND_SITE:
            self.hosts[name].write("/etc/lockstep/lockstep.toml", configuration(node_sections(SECOND_SITE)))
            self.hosts[name].run(f"systemctl start lockstep@{name}")
        self.ask(SECOND_SITE, "cluster init")
        self.backup2.run("systemctl start lockstep-backup")
        self.back_up(self.backup2, SECOND_SITE)
        self.backup2.write("/etc/lockstep/offsite.env", "OFFSITE_REMOTE=offsite:demo\n")
        self.backup2.run("systemctl start lockstep-offsite")

        self.assertLess(real, self.objects())
        self.rclone("copy offsite:demo /var/lib/download")
        self.assertIn("different clusters", self.backup1.try_run("lockstep backup verify /var/lib/download")[1])
        verified = self.backup1.run(f"lockstep backup verify --restore /var/lib/download/{real_id}")
        self.assertGreaterEqual(last_position(verified), self.position)

    def test_a_wrong_password_uploads_nothing_and_fails_a_download(self):
        self.assertEqual(self.copy(), (0, ""))
        self.back_up(self.backup1, FIRST_SITE)
        path = self.backup1.path("/etc/lockstep/rclone.conf")
        wrong = self.admin.run("rclone obscure wrong").strip()
        path.write_text(re.sub("(?m)^password = .*", f"password = {wrong}", path.read_text()))

        self.check_copy_fails("check the password")

        code, output = self.backup1.try_run("rclone --config /etc/lockstep/rclone.conf copy offsite:demo /var/lib/new")
        self.assertNotEqual(code, 0)
        self.assertIn("failed to authenticate", output)

    def test_a_bucket_with_a_gap_restores_what_precedes_it(self):
        self.back_up(self.backup1, FIRST_SITE)
        self.back_up(self.backup1, FIRST_SITE)
        self.backup1.run("systemctl stop lockstep-backup")
        self.assertEqual(self.copy(), (0, ""))
        logs = sorted(name for name in self.objects() if "/log-" in name)
        self.rclone(f"deletefile offsite:demo/{logs[-2]}")

        self.follow("From the bucket")

        self.assertEqual(self.ask(["n4"], "query get marker"), "x\n")

    def test_the_alert_has_a_metric_even_if_no_copy_ever_succeeds(self):
        self.bucket.revoke("first")

        self.assertNotEqual(self.copy()[0], 0)

        self.backup1.path("/var/lib/prometheus/node-exporter").mkdir(parents=True)
        self.follow("Alerting")
        metrics = self.backup1.run("cat /var/lib/prometheus/node-exporter/*.prom")
        self.assertIn('\nlockstep_offsite_timestamp_seconds{remote="offsite:demo"} 0\n', metrics)
        self.assertIn("(lockstep_offsite_timestamp_seconds[", (DIST / "alerts.yml").read_text())

    def render(self, *flags):
        """Return the chart's objects by kind and name, with the guide's values."""
        (values,) = guide_blocks(GUIDE, "Copying on Kubernetes", "yaml")
        command = [conda.program("helm"), "template", "demo", DIST / "chart", "--values", "-", *flags]
        code, out, errors = process.run(command, stdin=values.encode())
        self.assertEqual(code, 0, errors)
        return {(found["kind"], found["metadata"]["name"]): found for found in yaml.safe_load_all(out) if found}

    def start_container(self, pod, container, volumes):
        """Run a container's command on backup1. volumes: a directory for each of the pod's own volumes."""
        volumes = {**volumes, "lockstep-tmp": self.directory}
        self.assertLessEqual(set(volumes), {volume["name"] for volume in pod["volumes"]})
        directories = {mount["mountPath"]: volumes[mount["name"]] for mount in container["volumeMounts"]}

        def mounted(text):
            text = re.sub(r"(?<!\S)(/etc/rclone|/\w+)", lambda path: str(directories.get(path[0], path[0])), text)
            return text.replace("/usr/share/lockstep", str(DIST))

        environment = {variable["name"]: mounted(variable["value"]) for variable in container.get("env", [])}
        return self.backup1.spawn(container["name"], map(mounted, container["command"]), environment)

    def test_the_containers_of_the_chart_copy_and_download_the_backup(self):
        volume, state, download = (self.backup1.path(f"/var/lib/{name}") for name in ("volume", "state", "download"))
        volume.mkdir()
        state.mkdir()
        (volume / "follow").symlink_to(self.local)
        secret = self.backup1.path("/etc/lockstep")

        objects = self.render("--set", "monitoring.podMonitor=true")
        template = objects["Deployment", "demo-backup"]["spec"]["template"]
        _, container = template["spec"]["containers"]
        self.start_container(template["spec"], container, {"backup": volume, "rclone": secret, "offsite": state})

        monitor = objects["PodMonitor", "demo-backup"]["spec"]
        self.assertLessEqual(monitor["selector"]["matchLabels"].items(), template["metadata"]["labels"].items())
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        url = f"http://127.0.0.1:{ports[monitor['podMetricsEndpoints'][0]['port']]}/metrics"

        def has_succeeded():
            try:
                with urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS) as response:
                    self.assertEqual(response.headers.get_content_type(), "text/plain")
                    return int(response.read().split()[-1]) > 0
            except OSError:
                return False

        until(has_succeeded, TIMEOUT_SECONDS, self.backup1.journal)

        (install,) = re.findall(r"--set (\S+)", guide_blocks(GUIDE, "From the bucket on Kubernetes", "sh")[0])
        pod = self.render("--set", install)["Job", "demo-restore-1"]["spec"]["template"]["spec"]
        downloader = self.start_container(pod, *pod["initContainers"], {"backup": download, "rclone": secret})
        self.assertEqual(downloader.wait(TIMEOUT_SECONDS), 0)
        verified = self.backup1.run("lockstep backup verify /var/lib/download/follow")
        self.assertGreaterEqual(last_position(verified), self.position)


class OffsiteExpiry(Case):
    """Expiry goes by names, so these tests need no cluster. The bucket is a directory, and every backup verifies."""

    ID, OTHER_ID = "00000000000000aa", "00000000000000bb"
    LOCAL = {f"{ID}/base-20-1", f"{ID}/log-21-30-5-1", f"{ID}/base-30-1", "points/1-1-9-1"}
    OLD_POINTS = {"points/7-256-5-2"}

    def setUp(self):
        super().setUp()
        self.host = Host(pathlib.Path(self.directory) / "backup1")
        self.host.environment["PATH"] = f"{self.host.path('/bin')}:{self.host.environment['PATH']}"
        self.host.write("/etc/lockstep/rclone.conf", "[offsite]\ntype = alias\nremote = /var/lib/bucket\n")
        self.host.write("/etc/lockstep/offsite.env", "OFFSITE_REMOTE=offsite:demo\n")
        self.addCleanup(self.host.close)
        self.bucket = self.host.path("/var/lib/bucket/demo")
        self.replace_command("lockstep", "true")

    def replace_command(self, name, script):
        self.host.write(f"/bin/{name}", f"#!/bin/sh\n{script}\n")
        self.host.path(f"/bin/{name}").chmod(0o755)

    def expire(self, local, old, code=0, days=31):
        """Copy the `local` files to a bucket with these `old` ones. Returns the other files that it has afterwards."""
        for name in local:
            self.host.write(f"/var/lib/lockstep-backup/{name}", "x")

        then = time.time() - days * DAY_SECONDS
        for name in old:
            self.host.write(f"/var/lib/bucket/demo/{name}", "x")
            os.utime(self.bucket / name, (then, then))

        self.assertEqual(self.host.try_run("systemctl start lockstep-offsite")[0], code, self.host.journal())
        objects = {str(file.relative_to(self.bucket)) for file in self.bucket.rglob("*") if file.is_file()}
        self.assertLessEqual(local, objects)
        return objects - local

    def test_what_precedes_the_local_backup_expires_with_its_restore_points(self):
        local = self.LOCAL | {f"shard-2/{self.OTHER_ID}/base-4-1"}
        earlier = {f"{self.ID}/base-9-2", f"{self.ID}/log-10-20-5-2", f"shard-2/{self.OTHER_ID}/base-3-2"}
        of_release_0_4 = {f"0001-{self.ID}/base-2", f"0001-{self.ID}/log-3-9-5-change"}
        permanent = {f"{self.ID}/plugins/ab.so", f"0001-{self.ID}/log-999999999999-999999999999-0-change"}

        self.assertEqual(self.expire(local, local | earlier | of_release_0_4 | permanent | self.OLD_POINTS), permanent)

    def test_a_host_that_has_fallen_behind_keeps_the_later_files_of_another_host(self):
        later = {f"{self.ID}/log-19-35-5-2", f"{self.ID}/base-100-2", f"{self.ID}/log-101-110-5-2"} | self.OLD_POINTS

        self.assertEqual(self.expire(self.LOCAL, later | {f"{self.ID}/base-9-2"}), later)

    def test_a_shard_without_a_local_base_keeps_its_files_and_the_restore_points(self):
        local = self.LOCAL | {f"shard-2/{self.OTHER_ID}/log-50-60-5-1"}
        needed = {f"shard-2/{self.OTHER_ID}/base-3-2", f"shard-2/{self.OTHER_ID}/log-4-9-5-2"} | self.OLD_POINTS

        self.assertEqual(self.expire(local, needed), needed)

    def test_the_bucket_gets_all_that_was_verified_before_anything_expires(self):
        late = "points/1-2-9-1"
        self.replace_command("lockstep", f"echo >/var/lib/lockstep-backup/{late}")

        self.assertEqual(self.expire(self.LOCAL, self.OLD_POINTS), {late})

    def test_the_bucket_remembers_the_period_until_a_host_sets_another(self):
        old = {f"{self.ID}/base-9-2"}
        for setting, left in (("90d", old), ("", old), ("30d", set())):
            self.host.write("/etc/lockstep/offsite.env", f"OFFSITE_REMOTE=offsite:demo\nOFFSITE_KEEP={setting}\n")
            self.host.path("/var/lib/lockstep-offsite/expired").unlink(missing_ok=True)

            self.assertEqual(self.expire(self.LOCAL, old), left | {f"offsite-keep-{setting or '90d'}"})

    def test_a_short_period_ends_with_its_setting(self):
        old = {f"{self.ID}/base-9-2"}
        for setting, left in (("2d", set()), ("", old)):
            self.host.write("/etc/lockstep/offsite.env", f"OFFSITE_REMOTE=offsite:demo\nOFFSITE_KEEP={setting}\n")
            self.host.path("/var/lib/lockstep-offsite/expired").unlink(missing_ok=True)

            self.assertEqual(self.expire(self.LOCAL, old, days=10), left | {"offsite-keep-2d"})

    def upload_encrypted(self, content):
        """Copy a backup of one base. Returns the base's file in the bucket."""
        password = self.host.run("rclone obscure secret").strip()
        remote = f"type = crypt\nremote = /var/lib/bucket\npassword = {password}\nfilename_encryption = off\n"
        self.host.write("/etc/lockstep/rclone.conf", f"[offsite]\n{remote}")
        self.host.write(f"/var/lib/lockstep-backup/{self.ID}/base-20-1", content)
        self.host.run("systemctl start lockstep-offsite")
        return self.bucket / self.ID / "base-20-1.bin"

    def test_the_next_copy_completes_an_interrupted_upload(self):
        content = "x" * 200_000
        uploaded = self.upload_encrypted(content)

        for size in (0, 20, 1000, 100_000):  # within the header, the first block and a later one
            os.truncate(uploaded, size)
            self.host.run("systemctl start lockstep-offsite")
            cat = f"rclone --config /etc/lockstep/rclone.conf cat offsite:demo/{self.ID}/base-20-1"
            self.assertTrue(self.host.run(cat) == content, size)

    def test_a_complete_upload_is_never_replaced(self):
        uploaded = self.upload_encrypted("good")
        before = uploaded.read_bytes()

        for local, verify in (("go", "true"), ("other and longer", "true"), ("good, then corrupt", "false")):
            self.host.write(f"/var/lib/lockstep-backup/{self.ID}/base-20-1", local)
            self.replace_command("lockstep", verify)

            self.assertNotEqual(self.host.try_run("systemctl start lockstep-offsite")[0], 0, local)
            self.assertEqual(uploaded.read_bytes(), before, local)

    def test_a_listing_that_fails_halfway_expires_nothing(self):
        rclone = rclone_directory() / "rclone"
        self.replace_command("rclone", f'case "$*" in *--min-age*) echo points/7-256-5-2; exit 5;; esac; {rclone} "$@"')

        self.assertEqual(self.expire(self.LOCAL, self.OLD_POINTS, code=5), self.OLD_POINTS)


if __name__ == "__main__":
    rclone_directory()  # the download needs the host's network
    privileges.enter(network=True)
    main()
