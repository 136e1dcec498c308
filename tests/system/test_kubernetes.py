# SPDX-License-Identifier: Apache-2.0
"""The chart tools/dist/chart and the image of `./dev package`. `./dev test long packages` runs this file.
The class Pods runs them on a real Kubernetes, with the commands and the values of docs/kubernetes.md."""

import json
import pathlib
import re
import shlex
import shutil
import subprocess
import threading
import time

import yaml

from harness import conda, network, privileges, process, programs, settings
from harness.case import Case, main, say
from harness.guides import guide_blocks
from harness.issuer import Issuer
from harness.kubernetes import Kubernetes, image_derive
from harness.prometheus import promtool
from harness.waiting import until
from test_shard_operation import runners

CHART = settings.SOURCE / "tools/dist/chart"
IMAGE = settings.BUILD / "package/lockstep-image.tar"
TAG = yaml.safe_load((CHART / "values.yaml").read_text())["image"]
NEXT_IMAGE = programs.FOLDER / "next/build/package/lockstep-image.tar"
SMALL = {"resources": {"requests": {"cpu": "10m", "memory": "64Mi"}}, "settings": "[limits]\nring = '8MiB'"}

PLATFORM = {
    "commonLabels": {"team": "shop", "cost-center": 12345678},
    "commonAnnotations": {"owner": "a: b\n'c'"},
    "podLabels": {"mesh": True},
    "podAnnotations": {"scrape": "yes"},
    "service": {"labels": {"exposed": "no"}, "annotations": {"balancer": "internal"}},
    "storage": {"labels": {"tier": "fast"}, "annotations": {"encrypted": "yes"}},
    "backup": {"labels": {"tier": "slow"}, "annotations": {"encrypted": "yes"}, "offsite": {"remote": "offsite:demo"}},
    "serviceAccount": {"create": True, "annotations": {"role": "shop"}},
    "priorityClassName": "critical",
    "extraEnv": [{"name": "HTTPS_PROXY", "value": "proxy:3128"}],
    "extraVolumes": [{"name": "roots", "configMap": {"name": "roots"}}],
    "extraVolumeMounts": [{"name": "roots", "mountPath": "/etc/ssl/certs"}],
    "extraInitContainers": [{"name": "prepare", "image": "prepare"}],
    "extraContainers": [{"name": "agent", "image": "agent"}],
}

# Together, these make every kind of object and pod.
VARIANTS = (
    "backup.enabled=true,shards=2,monitoring.podMonitor=true,monitoring.alerts=true",
    "certificates.mode=none,restore.enabled=true",
    "certificates.mode=cert-manager,restore.enabled=true,restore.offsite=true",
)


class Rendered(Case):
    """The parts of the chart for which the test's Kubernetes lacks the operators."""

    chart = CHART

    def helm(self, values, file=None):
        command = [conda.program("helm"), "template", "demo", self.chart, "--values", "-", "--set", values]
        return process.run(command, stdin=json.dumps(file or {}).encode())

    def render(self, values, file=None):
        code, out, errors = self.helm(values, file)
        self.assertEqual(code, 0, errors)
        return {
            (document["kind"], document["metadata"]["name"]): document
            for document in yaml.safe_load_all(out)
            if document
        }

    def test_a_node_accepts_its_file_with_the_certificate_that_cert_manager_would_make(self):
        objects, folder = self.render("certificates.mode=cert-manager"), pathlib.Path(self.directory)
        volumes = objects["StatefulSet", "demo"]["spec"]["template"]["spec"]["volumes"]
        (asked,) = (volume["csi"]["volumeAttributes"] for volume in volumes if "csi" in volume)
        self.assertIn(("Issuer", asked["csi.cert-manager.io/issuer-name"]), objects)
        hosts = asked["csi.cert-manager.io/dns-names"].replace("${POD_NAME}", "demo-1").split(",")
        made = Issuer(folder).issue("tls", *(f"DNS:{host}" for host in hosts))
        text = objects["ConfigMap", "demo"]["data"]["lockstep.toml"]
        self.assertIn("CN:" + objects["Certificate", "demo-client-ops"]["spec"]["commonName"], text)
        for name, file in (("ca.crt", made.ca), ("tls.crt", made.certificate), ("tls.key", made.key)):
            text = text.replace(f"/etc/lockstep-tls/{name}", str(file))
        (folder / "lockstep.toml").write_text(text)
        out = process.run(
            [settings.PROGRAM, "config", "check", "--node", "demo-1"],
            environment={"STATE_DIRECTORY": f"{folder}/data"},
            directory=folder,
        )
        self.assertRegex(out[1] + out[2], r"certificates +(ok|warning)")

    def test_plaintext_http_may_use_the_names_of_the_services_and_of_allow_hosts(self):
        objects = self.render("certificates.mode=none", {"allowHosts": ["db.example.org"]})
        variables = objects["StatefulSet", "demo"]["spec"]["template"]["spec"]["containers"][0]["env"]
        (hosts,) = (variable["value"] for variable in variables if variable["name"] == "LOCKSTEP_ALLOW_HOSTS")
        self.assertEqual(hosts, "demo-client.default,*.default.svc,*.default.svc.cluster.local,db.example.org")

    def test_nodes_are_spread_over_zones(self):
        self.assertIn("ScheduleAnyway", str(self.render("nodes=3")))
        self.assertIn("DoNotSchedule", str(self.render("zoneSpread=required")))
        self.assertNotIn("topologySpreadConstraints", str(self.render("zoneSpread=none")))

    def check_metadata(self, found, labels, annotations):
        self.assertLessEqual(labels.items(), found["metadata"]["labels"].items(), found)
        self.assertLessEqual(annotations.items(), found["metadata"]["annotations"].items(), found)

    def check_pod(self, pod, is_job):
        self.assertEqual((pod["serviceAccountName"], pod["priorityClassName"]), ("demo", "critical"))
        self.assertIn(PLATFORM["extraVolumes"][0], pod["volumes"])
        self.assertEqual(pod["initContainers"][0], PLATFORM["extraInitContainers"][0])
        self.assertEqual(pod["containers"][0]["name"], "lockstep")  # the default of `kubectl exec`

        (sidecar,) = PLATFORM["extraContainers"]
        self.assertEqual(sidecar in pod["containers"], not is_job)
        self.assertEqual({**sidecar, "restartPolicy": "Always"} in pod["initContainers"], is_job)

        for container in pod["initContainers"] + pod["containers"]:
            if container["image"] == TAG:
                self.assertIn(PLATFORM["extraEnv"][0], container["env"])
                self.assertIn(PLATFORM["extraVolumeMounts"][0], container["volumeMounts"])
                for path in ("/tmp", "/var/tmp"):
                    self.assertIn({"name": "lockstep-tmp", "mountPath": path}, container["volumeMounts"])
        self.assertIn({"name": "lockstep-tmp", "emptyDir": {}}, pod["volumes"])

    def test_a_volume_of_the_user_replaces_a_temporary_directory(self):
        objects = self.render("nodes=3", {"extraVolumeMounts": [{"name": "large", "mountPath": "/var/tmp/"}]})
        mounts = objects["Deployment", "demo-ops"]["spec"]["template"]["spec"]["containers"][0]["volumeMounts"]
        self.assertEqual([mount["name"] for mount in mounts if mount["mountPath"].startswith("/var/tmp")], ["large"])

    def test_nodes_listen_on_both_address_families_by_default(self):
        self.assertIn("'[::]:7501'", str(self.render("nodes=3")))
        self.assertNotIn("0.0.0.0", str(self.render("nodes=3")))
        self.assertNotIn("[::]", str(self.render("listenHost=0.0.0.0")))

    def test_every_object_and_every_pod_gets_the_values_of_a_platform_team(self):
        labels, annotations = {"team": "shop", "cost-center": "12345678"}, PLATFORM["commonAnnotations"]
        pods = set()

        for values in VARIANTS:
            objects = self.render(values, PLATFORM)
            self.check_metadata(objects["ServiceAccount", "demo"], {}, {"role": "shop"})

            for (kind, name), found in objects.items():
                if kind == "PersistentVolumeClaim":
                    tier = "slow" if name == "demo-backup" else "fast"
                    self.check_metadata(found, {"tier": tier}, {"encrypted": "yes", "helm.sh/resource-policy": "keep"})
                if not name.startswith("data-"):
                    self.check_metadata(found, labels, annotations)
                if kind == "Service":
                    self.check_metadata(found, **PLATFORM["service"])
                if kind in ("StatefulSet", "Deployment", "Job"):
                    template = found["spec"]["template"]
                    self.check_metadata(template, {**labels, "mesh": "true"}, {**annotations, "scrape": "yes"})
                    self.check_pod(template["spec"], kind == "Job")
                    pods.add(name)

        self.assertEqual(pods, {"demo", "demo-s2", "demo-ops", "demo-backup", "demo-init-1", "demo-restore-1"})

    def test_the_hook_that_removes_members_uses_an_account_that_exists_before_the_upgrade(self):
        # Without a cluster, `lookup` finds nothing. In this copy, the values describe the running StatefulSet.
        self.chart = shutil.copytree(CHART, pathlib.Path(self.directory, "chart"))
        template = self.chart / "templates/operator.yaml"
        template.write_text(re.sub(r"\(lookup .*?\)\.spec", ".Values.running", template.read_text()))

        for values, running_account, hook_account, new_account in (
            ("serviceAccount.create=true", None, "default", "demo"),
            ("serviceAccount.create=true,serviceAccount.name=new", "old", "old", "new"),
            ("serviceAccount.name=yours", "old", "yours", "yours"),
        ):
            running = {"replicas": 5, "template": {"spec": {"serviceAccountName": running_account}}}
            objects = self.render(f"nodes=3,{values}", {"running": running})

            pods = [objects["Job", name]["spec"]["template"]["spec"] for name in ("demo-remove-1", "demo-init-1")]
            self.assertEqual([pod["serviceAccountName"] for pod in pods], [hook_account, new_account])

    def test_common_labels_stay_out_of_the_fields_that_an_upgrade_cannot_change(self):
        plain = self.render("nodes=3")["StatefulSet", "demo"]["spec"]
        labelled = self.render("nodes=3", PLATFORM)["StatefulSet", "demo"]["spec"]

        self.assertEqual(labelled["selector"], plain["selector"])
        self.assertEqual(plain["volumeClaimTemplates"][0]["metadata"], {"name": "data"})
        self.assertEqual(labelled["volumeClaimTemplates"][0]["metadata"], {"name": "data", **PLATFORM["storage"]})

    def test_a_label_that_the_chart_selects_by_is_rejected(self):
        code, _, errors = self.helm(
            "backup.enabled=true", {"backup": {"labels": {"app.kubernetes.io/instance": "demo"}}}
        )
        self.assertNotEqual(code, 0)
        self.assertIn("app.kubernetes.io/instance; remove it", errors)

    def test_the_backup_gets_a_retention_period_only_if_a_value_sets_one(self):
        self.assertNotIn("--keep", str(self.render("backup.enabled=true")["Deployment", "demo-backup"]))
        deployment = self.render("backup.enabled=true,backup.keep=90d")["Deployment", "demo-backup"]
        self.assertIn("'--keep', '90d'", str(deployment))

    def test_a_value_selects_the_json_log(self):
        (node,) = self.render("logFormat=json")["StatefulSet", "demo"]["spec"]["template"]["spec"]["containers"]
        self.assertEqual(node["args"][-2:], ["--output", "json"])
        self.assertIn("text or json", self.helm("logFormat=yaml")[2])

    def test_each_shard_is_a_job_that_the_alerts_cover(self):
        objects = self.render("shards=2,monitoring.podMonitor=true,monitoring.alerts=true")
        for shard in ("demo", "demo-s2"):
            monitor = objects["PodMonitor", shard]["spec"]
            self.assertEqual(monitor["selector"], objects["StatefulSet", shard]["spec"]["selector"])
            self.assertEqual(
                monitor["podMetricsEndpoints"][0]["relabelings"][0]["replacement"], f"lockstep-default-{shard}"
            )
        rules = pathlib.Path(self.directory, "rules.yml")
        rules.write_text(json.dumps(objects["PrometheusRule", "demo"]["spec"]))
        promtool("check", "rules", rules)


class Counter:
    """Increments a number 20 times a second, from a pod that knows only the Service.

    `answers` has the times and the values.
    """

    def __init__(self, kubernetes):
        command = ["kubectl", "exec", "--stdin", "shop", "--", "lockstep", "propose", "-", "--timeout", "10m"]
        self.answers, self.is_wanted = [], True
        self.popen = subprocess.Popen(
            process.dies_with_us(command),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            bufsize=1,
            env=process.clean_environment(kubernetes.environment),
        )
        self.thread = threading.Thread(target=self._count, daemon=True)
        self.thread.start()

    def _count(self):
        while self.is_wanted:
            print("incr count 1", file=self.popen.stdin)
            answer = self.popen.stdout.readline().strip()
            self.answers.append((time.monotonic(), int(answer) if answer.isdigit() else answer))
            self.is_wanted &= answer.isdigit()
            time.sleep(0.05)

    def wait(self, more=20):
        """Returns the newest value, after checking that no increment is lost or doubled."""
        goal = len(self.answers) + more
        until(
            lambda: len(self.answers) >= goal or not self.is_wanted,
            settings.timeout(120),
            "the counter goes on",
            pause=0.1,
        )
        values = [value for _, value in self.answers]
        assert self.is_wanted and values == list(range(values[0], values[0] + len(values))), values[-5:]
        return values[-1]

    def longest_pause(self, since):
        times = [at for at, _ in self.answers]
        return max(later - earlier for earlier, later in zip(times, times[1:]) if later > since)

    def close(self):
        self.is_wanted = False
        process.end(self.popen)
        self.thread.join()
        self.popen.communicate()  # closes the pipes


class Pods(Case):
    def setUp(self):
        super().setUp()
        privileges.require_root("to run kubelets")
        self.folder = pathlib.Path(self.directory)
        (self.folder / "chart").symlink_to(CHART)
        self.kubernetes = self.enterContext(Kubernetes(self.folder))
        self.run_ = self.kubernetes.run
        entities = image_derive(
            IMAGE, self.folder / "entities.tar", "entities:1", {"runners.so": runners(self.directory).read_bytes()}
        )
        # Today's build may be a development build, which mixes with the next release only in tests.
        environment = ["PATH=/usr/bin:/bin", "STATE_DIRECTORY=/var/lib/lockstep/node", "LOCKSTEP_MIX_BUILDS=1"]
        today = image_derive(IMAGE, self.folder / "today.tar", TAG, {}, Env=environment)
        following = image_derive(NEXT_IMAGE, self.folder / "next.tar", "lockstep:next", {})
        self.kubernetes.start([f"host{number}" for number in range(5)], [today, following, entities])
        self.addCleanup(self.tell_of_failure)

    def tell_of_failure(self):
        if self.failed():
            say(self.run_("kubectl", "get", "pods,pvc,jobs", "--output", "wide"))
            say(
                self.run_(
                    "kubectl",
                    "logs",
                    "--selector",
                    "app.kubernetes.io/name=lockstep",
                    "--prefix",
                    "--tail",
                    "25",
                    check=False,
                )
            )

    def follow(self, heading, number=0, guide="kubernetes.md"):
        for line in guide_blocks(guide, heading, "sh")[number].splitlines():
            self.run_(*shlex.split(line, comments=True))

    def lockstep(self, *words, release="demo"):
        return self.run_("kubectl", "exec", f"deploy/{release}-ops", "--", "lockstep", *words, check=False) or ""

    def wait_healthy(self, nodes=3):
        def is_healthy():
            status = json.loads(self.lockstep("status", "-o", "json") or "{}")
            pods = json.loads(self.run_("kubectl", "get", "statefulset/demo", "--output", "json"))["status"]
            return (
                status.get("problems") == []
                and status["cluster"]["voters"] == nodes
                and [pods.get(key) for key in ("replicas", "readyReplicas", "updatedReplicas")] == [nodes] * 3
            )

        until(is_healthy, settings.timeout(240), lambda: self.lockstep("status"), pause=1)

    def wait_problem(self, code):
        until(lambda: f'"{code}"' in self.lockstep("status", "-o", "json"), settings.timeout(120), code, pause=1)

    def start_counter(self):
        self.counter = Counter(self.kubernetes)
        self.addCleanup(self.counter.close)
        return self.counter.wait(1)

    def test_a_counter_loses_nothing_through_the_life_of_a_release(self):
        values, client = map(yaml.safe_load, guide_blocks("kubernetes.md", "Installing", "yaml"))
        del values["image"], values["backup"]["className"]
        (self.folder / "values.yaml").write_text(json.dumps({**values, **SMALL}))
        self.follow("Installing")
        client["spec"]["containers"][0]["image"] = TAG
        self.kubernetes.apply(client)
        self.run_("kubectl", "wait", "--for", "condition=Ready", "pod/shop", "--timeout", "2m")
        self.start_counter()
        for step in (
            self.first_start_with_tls,
            self.deleted_pod,
            self.lost_volume,
            self.rollout_with_a_pod_that_is_not_ready,
            self.from_three_to_five,
            self.from_five_to_three_and_a_drain,
        ):
            self.while_counting(step)
        self.loss_of_all_volumes_and_a_restore()
        self.while_counting(self.next_release_forward_back_and_forward)
        self.counter.close()
        self.restore_beside_old_volumes()
        self.uninstall()
        self.shards()

    def while_counting(self, step):
        began = time.monotonic()
        step()
        count = self.counter.wait()
        say(
            f"{step.__name__.replace('_', ' '):40} longest pause {self.counter.longest_pause(began):5.2f} s "
            f"in {time.monotonic() - began:3.0f} s; count {count}"
        )

    def first_start_with_tls(self):
        self.wait_healthy()
        self.assertIsNone(
            self.run_("kubectl", "exec", "demo-0", "--", "lockstep", "status", check=False)
        )  # has no certificate

    def leader(self):
        return json.loads(self.lockstep("status", "-o", "json"))["cluster"]["leader"]

    def deleted_pod(self):
        self.run_("kubectl", "delete", "pod", self.leader())
        self.wait_healthy()

    def lose_volumes(self, *pods):
        self.run_("kubectl", "delete", "pvc", "--wait=false", *(f"data-{pod}" for pod in pods))
        self.run_("kubectl", "delete", "pod", *pods)

    def lost_volume(self):
        self.lose_volumes("demo-0")
        self.wait_problem("not_admitted")
        self.follow("Replacing a lost volume")
        self.wait_healthy()

    def rollout_with_a_pod_that_is_not_ready(self):
        self.lose_volumes("demo-0")
        self.wait_problem("not_admitted")
        self.run_("kubectl", "rollout", "restart", "statefulset/demo")
        self.wait_problem("stop_waits")
        self.counter.wait(100)
        self.assertIn('"stop_waits"', self.lockstep("status", "-o", "json"))
        self.follow("Replacing a lost volume")
        self.wait_healthy()

    def from_three_to_five(self):
        self.follow("Scaling")
        self.wait_healthy(5)

    def from_five_to_three_and_a_drain(self):
        self.follow("Scaling", 1)
        self.wait_healthy()
        host = self.run_("kubectl", "get", "pod", self.leader(), "--output", "jsonpath={.spec.nodeName}")
        self.run_(
            "kubectl", "drain", host, "--pod-selector", "app.kubernetes.io/name=lockstep", "--delete-emptydir-data"
        )
        self.wait_healthy()
        self.run_("kubectl", "uncordon", host)

    def loss_of_all_volumes_and_a_restore(self):
        saved = self.counter.wait()
        position = json.loads(self.lockstep("propose", "put a b", "-o", "json"))["position"]
        verify = (
            "kubectl",
            "exec",
            "deploy/demo-backup",
            "--",
            "lockstep",
            "backup",
            "verify",
            "/backup/follow",
            "--until",
            str(position),
        )
        until(lambda: self.run_(*verify, check=False), settings.timeout(60), "the backup has the count", pause=0.5)
        self.lose_volumes("demo-0", "demo-1", "demo-2")
        self.counter.close()
        ended, last = [answer for answer in self.counter.answers if isinstance(answer[1], int)][-1]
        self.follow("Upgrading")  # no upgrade begins a cluster

        def waits():
            """The problem is not_admitted if the last old pod has still contacted the new one."""
            metrics = self.run_(
                "kubectl", "get", "--raw", "/api/v1/namespaces/default/pods/demo-0:7601/proxy/metrics", check=False
            )
            return re.search(r'code="not_(bootstrapped|admitted)"', metrics or "")

        until(waits, settings.timeout(120), "demo-0 waits", pause=1)
        time.sleep(10)
        self.assertTrue(waits())
        self.follow("Restoring", 1)
        self.wait_healthy()
        self.start_counter()
        began, first = self.counter.answers[0]
        self.assertTrue(saved < first <= last + 2, (saved, first, last))  # the last increment may have had no answer
        say(
            f"{'loss of all volumes, and a restore':40} longest pause {began - ended:5.0f} s; "
            f"count {last}, restored {first - 1}"
        )
        self.counter.wait()

    def next_release_forward_back_and_forward(self):
        def cluster():
            status = json.loads(self.lockstep("status", "-o", "json"))
            return {node["version"] for node in status["nodes"]}, status["cluster"]["format_level"]

        values, (versions, level) = json.loads((self.folder / "values.yaml").read_text()), cluster()
        for image in ("lockstep:next", TAG, "lockstep:next"):
            (self.folder / "values.yaml").write_text(json.dumps({**values, "image": image}))
            self.follow("With Helm", guide="upgrading.md")
            self.assertEqual((cluster()[0] == versions, len(cluster()[0]), cluster()[1]), (image == TAG, 1, level))
        self.follow("With Helm", 1, "upgrading.md")
        self.wait_healthy()
        self.assertGreater(cluster()[1], level)

    def restore_beside_old_volumes(self):
        """Only the first volume is deleted. Which side yields depends on how soon the pods' names resolve."""
        stop, _, restore, start = guide_blocks("kubernetes.md", "Restoring", "sh")[1].splitlines()
        for line in (stop, "kubectl delete pvc data-demo-0", restore, start):
            self.run_(*shlex.split(line, comments=True))

        def yielded():
            names = ("demo-0", "demo-1", "demo-2")
            logs = {name: self.run_("kubectl", "logs", name, "--previous", check=False) or "" for name in names}
            return [name for name, log in logs.items() if "/yielded-" in log]

        until(lambda: yielded() in (["demo-0"], ["demo-1", "demo-2"]), settings.timeout(240), yielded, pause=1)
        say(f"a restore beside old volumes: {' and '.join(yielded())} yielded")

    def uninstall(self):
        """No pod waits for its grace period of an hour."""
        self.run_("helm", "uninstall", "demo")
        self.run_("kubectl", "wait", "--for", "delete", "pod/demo-0", "pod/demo-1", "pod/demo-2", "--timeout", "2m")
        self.run_("kubectl", "get", "pvc", "demo-backup", "data-demo-0")

    def shards(self):
        """With TLS, and then without."""
        for release, mode in (("sealed", "own"), ("plain", "none")):
            values = {
                **SMALL,
                "image": "entities:1",
                "machine": "/runners.so",
                "nodes": 1,
                "shards": 2,
                "certificates": {"mode": mode},
                "backup": {"enabled": mode == "own"},
            }
            self.run_(
                "helm",
                "install",
                release,
                "chart",
                "--values",
                "-",
                "--wait",
                "--wait-for-jobs",
                stdin=json.dumps(values),
            )
            for key in range(10):
                self.assertTrue(self.lockstep("ask", f"runner/{key}", "pass", "to=2", release=release))
            until(
                lambda: '"batons":10' in self.lockstep("show", "runner/2", "-o", "json", release=release),
                settings.timeout(60),
                "all batons",
            )
            self.assertEqual(self.lockstep("shard", "list", release=release).count(" 512 "), 2)
            if mode == "own":
                self.restore_shards(release, values)

    def restore_shards(self, release, values):
        def upgrade(**changes):
            self.run_(
                "helm",
                "upgrade",
                release,
                "chart",
                "--values",
                "-",
                "--wait",
                "--wait-for-jobs",
                stdin=json.dumps({**values, **changes}),
            )

        def last_point_ns():
            listing = (
                "kubectl",
                "exec",
                f"deploy/{release}-backup",
                "--",
                "lockstep",
                "backup",
                "verify",
                "--list",
                "/backup/follow",
                "-o",
                "json",
            )
            return int(json.loads(self.run_(*listing, check=False) or "{}").get("last_point_ns", 0))

        now_ns = time.time_ns()
        until(
            lambda: self.lockstep("ask", "runner/0", "pass", "to=3", release=release) and last_point_ns() > now_ns,
            settings.timeout(120),
            "a point",
            pause=1,
        )
        upgrade(stopped=True)
        self.run_("kubectl", "delete", "pvc", "--selector", f"app.kubernetes.io/instance={release}")
        upgrade(restore={"enabled": True})
        upgrade()
        until(
            lambda: "consistent, and all" in self.lockstep("shard", "rejoin", release=release),
            settings.timeout(120),
            "a rejoin",
            pause=1,
        )
        self.assertIn('"batons":10', self.lockstep("show", "runner/2", "-o", "json", release=release))


if __name__ == "__main__":
    programs.next_level_packages()  # while Debian's servers can still be reached
    network.enter()
    main()
