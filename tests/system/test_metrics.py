# SPDX-License-Identifier: Apache-2.0
"""The values of /metrics, and the alert rules and the dashboard of tools/dist/ in a real Prometheus."""

import json
import os
import pathlib
import re
import shutil
import signal
import time

from harness import process, settings
from harness.case import Case, main
from harness.cluster import until
from harness.prometheus import DIST, Prometheus, promtool
from test_clients import COUNTERS
from test_machine import build

ENTITY_METRIC = re.compile("lockstep_(app|shard)_")


def metrics(node):
    return {
        name.removeprefix("lockstep_"): float(value)
        for name, value in re.findall(r"^(\w+_.*) (\S+)$", node.get("/metrics")[1], re.MULTILINE)
    }


def wait_for(node, name, holds):
    until(
        lambda: (value := metrics(node).get(name)) is not None and holds(value),
        settings.timeout(20),
        lambda: f"another {name} than {metrics(node).get(name)}",
        pause=0.1,
    )


class Values(Case):
    def one_node(self, **storage):
        return self.cluster(nodes=1, sections={"storage": storage}).start().leader()

    def test_commands_flushes_and_queries_are_timed(self):
        node = self.one_node()
        began = time.monotonic()
        for _ in range(5):
            node.write(b"put a 1")
            node.read(b"get a")
        passed, found = time.monotonic() - began, metrics(node)
        stages = [
            f'commit_seconds_%s{{until="{stage}"}}'
            for stage in ("sealed", "durable", "committed", "applied", "answered")
        ]
        for name in [*stages, "query_seconds_%s"]:
            self.assertEqual(found[name % "count"], 5, name)
            self.assertTrue(0 < found[name % "sum"] < passed, name)
        self.assertEqual(stages, sorted(stages, key=lambda name: found[name % "sum"]))
        wait_for(node, "journal_flush_seconds_count", lambda count: count >= 5)
        wait_for(node, "journal_flush_seconds_sum", lambda seconds: seconds > 0)

    def test_process_and_disks_agree_with_the_kernel(self):
        began = time.time()
        os.mkdir(f"{self.directory}/journals")
        node = self.one_node(journal_dir=f"{self.directory}/journals")
        spent = process.cpu_seconds(node.pid)
        wait_for(
            node, "process_cpu_seconds_total", lambda seconds: spent <= seconds <= process.cpu_seconds(node.pid) + 0.02
        )
        wait_for(node, "process_open_fds", lambda count: abs(count - len(os.listdir(f"/proc/{node.pid}/fd"))) <= 1)
        wait_for(
            node, "process_resident_memory_bytes", lambda count: 0.5 < count / process.resident_bytes(node.pid) < 2
        )
        for name in ("machine_memory_bytes", "machine_seconds_total", 'queue_used_ratio{queue="connections"}'):
            wait_for(node, name, lambda value: value > 0)
        found = metrics(node)
        self.assertTrue(began <= found["process_start_time_seconds"] <= time.time())
        for use in ('{use="data"}', '{use="journal"}'):
            self.assertEqual(found["disk_size_bytes" + use], shutil.disk_usage(self.directory).total)
            self.assertTrue(0 < found["disk_free_bytes" + use] < found["disk_size_bytes" + use])
        self.assertRegex(" ".join(found), r'build_info\{version="\d[^"]*",commit="([0-9a-f]{12,}|unknown)"\}')

        node.cluster.machine_may_fail = True
        os.kill(*process.machines(node.data), signal.SIGKILL)
        wait_for(node, "machine_starts_total", lambda count: count == 2)
        wait_for(node, "machine_seconds_total", lambda seconds: seconds > found["machine_seconds_total"])

    def test_snapshot_and_marked_backup_are_known_after_a_restart(self):
        began = time.time() - 2
        node = self.one_node(snapshot_after="512KiB")
        for _ in range(12):
            node.write(b"put a " + self.random.randbytes(30000).hex().encode())
        wait_for(node, "snapshot_bytes", lambda count: count > 30000)
        wait_for(node, "snapshot_seconds_count", lambda count: count == 1)
        self.assertEqual(metrics(node)["backup_timestamp_seconds"], 0)
        code, _, errors = process.run(
            [settings.PROGRAM, "backup", "create", "--from", node.client_endpoint, "--to", f"{node.data}.backup"]
        )
        self.assertEqual(code, 0, errors)
        wait_for(node, "backup_timestamp_seconds", lambda seconds: seconds > 0)
        node.terminate()
        node.start()
        for name in ("snapshot_timestamp_seconds", "backup_timestamp_seconds"):
            wait_for(node, name, lambda seconds: began <= seconds <= time.time())


class Rules(Case):
    def test_alerts_fire_in_the_right_situations(self):
        promtool("check", "config", DIST / "prometheus.yml")
        promtool("test", "rules", pathlib.Path(__file__).with_name("alerts.test.yml"))


class ScrapedCase(Case):
    def scrape(self, cluster):
        self.prometheus = Prometheus(cluster, "1s")
        self.addCleanup(self.prometheus.close)

    def check_names(self, expression):
        """Prometheus answers a misspelt name with an empty result, as it answers a quiet alert.

        So ask for each name.
        """
        self.prometheus.labels(expression)
        grouping = r"\b(?:by|on|group_left) \((.*?)\)"
        rest = re.sub(grouping + r"|\[.*?\]|\b(?:and|or|unless)\b", "", expression)
        known = set()
        for name, matchers in re.findall(r"\b([a-z_][\w:]*)\b(?!\s*\()(\{.*?\})?", rest):
            found = self.prometheus.series(name + matchers)
            self.assertTrue(found, f"no series {name}{matchers}")
            known.update(*found)
            for label, values in re.findall(r'(\w+)(?:=~|!~|!=)"(.*?)"', matchers):
                for value in values.split("|"):
                    self.assertTrue(
                        self.prometheus.series(f'{name}{{{label}=~"{value}"}}'), f"no {name} with {label} {value}"
                    )
        self.assertLessEqual(set(re.findall(r"\w+", " ".join(re.findall(grouping, expression)))), known, expression)
        return known

    def check_rules(self, of_entities):
        """Check either the rules that need the metrics of entities, or all others."""

        def evaluated():
            rules = self.prometheus.get("rules")["groups"][0]["rules"]
            return all(rule["health"] != "unknown" for rule in rules) and rules

        rules = until(evaluated, settings.timeout(30), "every rule is evaluated")
        chosen = [rule for rule in rules if bool(ENTITY_METRIC.search(rule["query"])) == of_entities]
        self.assertTrue(chosen)
        for rule in chosen:
            self.assertEqual(rule["health"], "ok", rule)
            shown = set(re.findall(r"\$labels\.(\w+)", str(rule.get("annotations"))))
            self.assertLessEqual(shown, self.check_names(rule["query"]), rule["name"])

    def check_dashboard(self, of_entities):
        """Check either the queries that need the metrics of entities, or all others."""
        dashboard = json.loads((DIST / "grafana.json").read_text())
        metric, label = re.fullmatch(
            r"label_values\((\w+), (\w+)\)", dashboard["templating"]["list"][1]["query"]
        ).groups()
        job = self.prometheus.wait(metric)[0][label]
        panels = [panel for top in dashboard["panels"] for panel in (top, *top.get("panels", []))]
        self.assertNotRegex(str([panel for panel in dashboard["panels"] if not panel.get("collapsed")]), ENTITY_METRIC)

        targets = [target for panel in panels for target in panel.get("targets", [])]
        chosen = [target for target in targets if bool(ENTITY_METRIC.search(target["expr"])) == of_entities]
        self.assertTrue(chosen)
        for target in chosen:
            expression = target["expr"].replace("$job", job).replace("$__rate_interval", "5m")
            self.check_names(expression)
            shown = set(re.findall(r"\{\{(\w+)\}\}", target["legendFormat"]))
            self.assertLessEqual(shown, set(self.prometheus.wait(expression)[0]) - {"instance"}, expression)


class Scraped(ScrapedCase):
    def test_every_expression_works_and_alerts_follow_a_real_cluster(self):
        machine = build(COUNTERS, f"{self.directory}/counters.so")
        cluster = self.cluster(tls=True, machine=machine, sections={"runner": {"stuck_after": "1s"}})
        cluster.grant("prometheus", ["monitor"])
        cluster.authority.node("n2", "--valid", "11m")  # less than a sixth, since the certificate began an hour ago
        self.scrape(cluster.start())
        leader = cluster.settled()
        self.prometheus.wait("count(lockstep_nodes_may_fail == 1) == 3")
        leader.write(b"order repairs pump")
        leader.read(b"count pump")
        self.prometheus.wait('ALERTS{alertname="LockstepProblem", subject="cluster", code="jobs_stuck"}')
        promtool("check", "metrics", stdin=leader.get("/metrics")[1])
        self.prometheus.wait(
            'ALERTS{alertname="LockstepProblem", subject="n2", code="certificate_expiring", alertstate="pending"}'
        )
        self.prometheus.wait('0 < lockstep_certificate_expiry_timestamp_seconds{role="node"} - time() < 3600')
        self.prometheus.wait('absent(ALERTS{alertname=~"Lockstep(Unavailable|BadProblem|NoSpareNode)"})')

        for misspelt in (
            "rate(lokstep_term[1m]) > 9",
            "sum by (jop) (up)",
            'up{jop="lockstep"}',
            'lockstep_problem{code!~"ful"}',
        ):
            self.assertRaises(AssertionError, self.check_names, misspelt)
        self.check_dashboard(of_entities=False)

        leader.terminate()
        self.prometheus.wait(
            f'ALERTS{{alertname="LockstepProblem", code="member_unreachable", subject="{leader.name}"}}'
        )
        self.prometheus.wait('ALERTS{alertname="LockstepNoSpareNode"}')
        self.prometheus.wait("lockstep_leader_changes_total > 0")
        cluster.leader().kill()
        self.prometheus.wait('ALERTS{alertname="LockstepUnavailable", job="lockstep"}')
        self.prometheus.wait('ALERTS{alertname="LockstepBadProblem", code="no_leader", severity="critical"}')
        self.check_rules(of_entities=False)


if __name__ == "__main__":
    main()
