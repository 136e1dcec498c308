# SPDX-License-Identifier: Apache-2.0
"""dist/kubernetes*.yaml. The class Pods needs the image of `./dev package`, so only `./dev test long` runs that class.
No Kubernetes runs here: the test does the kubelet's work, as the manifest and the image describe it."""
import json
import pathlib
import re
import shutil
import string
import sys
import tarfile

import kubernetes.client
import yaml

from harness import network, ports, privileges, process, settings
from harness.case import Case, main, say
from harness.issuer import Issuer, project
from harness.shards import bucket_of
from harness.waiting import until
from test_shard_operation import OPERATOR, PASS, runners, wait_for_baton

DOCUMENTS = list(yaml.safe_load_all((settings.SOURCE / "dist/kubernetes.yaml").read_text()))
CONFIG_MAP, STATEFUL_SET = (next(d for d in DOCUMENTS if d["kind"] == kind) for kind in ("ConfigMap", "StatefulSet"))
POD = STATEFUL_SET["spec"]["template"]["spec"]
CONTAINER, = POD["containers"]
NAMES = [f"{STATEFUL_SET['metadata']['name']}-{number}" for number in range(STATEFUL_SET["spec"]["replicas"])]
SERVICE = STATEFUL_SET["spec"]["serviceName"]


def flaws(value, kind, path):
    """Yield each unknown key and wrong type. kind: a type as the models of Kubernetes' client write it."""
    if match := re.fullmatch(r"list\[(.*)\]", kind):
        for part in value:
            yield from flaws(part, match[1], path)
    elif match := re.fullmatch(r"dict\(str, (.*)\)", kind):
        for key, part in value.items():
            yield from flaws(part, match[1], f"{path}.{key}")
    elif model := getattr(kubernetes.client, kind, None):
        kinds = {key: model.openapi_types[field] for field, key in model.attribute_map.items()}
        for key, part in value.items():
            yield from flaws(part, kinds[key], f"{path}.{key}") if key in kinds else [f"{path}.{key} is unknown"]
    elif kind not in ("object", type(value).__name__):
        yield f"{path} is no {kind}"


def environment_of(name):
    """The only valueFrom is the pod's name."""
    return {variable["name"]: variable.get("value", name) for variable in CONTAINER["env"]}


def shard_of(file):
    """The documents that kubernetes-shard.sh makes of a manifest, for the shard s2."""
    code, out, errors = process.run([settings.SOURCE / "dist/kubernetes-shard.sh", "s2", settings.SOURCE / "dist" / file])
    assert code == 0, errors
    return list(yaml.safe_load_all(out))


class Manifest(Case):
    def test_a_further_shard_shares_no_object_pod_or_address_with_the_first(self):
        for file in ("kubernetes.yaml", "kubernetes-tls.yaml", "kubernetes-backup.yaml"):
            documents = shard_of(file)
            self.assertEqual([flaw for d in documents for flaw in flaws(d, "V1" + d["kind"], d["kind"])], [])
            self.assertEqual([d["metadata"]["name"][:11] for d in documents], ["lockstep-s2"] * (2 if "backup" in file else len(DOCUMENTS)))
            shared = (r'lockstep:[\d.]+"|/lockstep[\w/.-]*|lockstep\.toml|"lockstep-client": "true"|CN:lockstep-\w+|lockstep-ops|issuer-name": "lockstep"|'
                      r'common-name": "lockstep-(relay|backup)"')
            self.assertNotRegex(re.sub(shared, "", json.dumps(documents)), "lockstep(?!-s2)")

    def test_the_network_policy_lets_the_relays_of_other_shards_in(self):
        policy, = (document["spec"] for document in shard_of("kubernetes.yaml") if document["kind"] == "NetworkPolicy")
        clients, = (rule["from"][0]["podSelector"]["matchLabels"] for rule in policy["ingress"] if rule.get("ports") == [{"port": 7401}])
        self.assertLessEqual(clients.items(), STATEFUL_SET["spec"]["template"]["metadata"]["labels"].items())

    def test_every_key_is_known_and_has_its_type(self):
        for document in DOCUMENTS:
            self.assertEqual(list(flaws(document, "V1" + document["kind"], document["kind"])), [])
        self.assertEqual(list(flaws({"spec": {"replica": 3, "replicas": "3"}}, "V1StatefulSet", "")),
                         [".spec.replica is unknown", ".spec.replicas is no int"])

    def test_the_image_has_this_version(self):
        version = process.run([settings.PROGRAM, "version"])[1].split()[1]
        self.assertEqual(CONTAINER["image"], f"lockstep:{version}")

    def test_each_pod_finds_itself_in_the_configuration(self):
        file = pathlib.Path(self.directory, "lockstep.toml")
        file.write_text(CONFIG_MAP["data"]["lockstep.toml"])
        for name in NAMES:
            code, out, errors = process.run([settings.PROGRAM, "config", "check", "--show", "--config", file],
                                            environment={**environment_of(name), "STATE_DIRECTORY": "/data"})
            self.assertEqual(code, 0, errors)
            self.assertIn(f"{name}.{SERVICE}:7501", out)
            for port in CONTAINER["ports"]:
                self.assertRegex(out, rf"listen_{port['name']} +0\.0\.0\.0:{port['containerPort']} ")


class TlsManifest(Case):
    """The nodes run on this host, with the files that cert-manager's csi-driver would give them."""

    def setUp(self):
        super().setUp()
        self.documents = list(yaml.safe_load_all((settings.SOURCE / "dist/kubernetes-tls.yaml").read_text()))
        self.by_kind = {document["kind"]: document for document in self.documents}
        self.node_pod, self.ops_pod = (self.by_kind[kind]["spec"]["template"]["spec"] for kind in ("StatefulSet", "Deployment"))
        self.issuer, self.ports = Issuer(pathlib.Path(self.directory, "issuer")), {}
        self.addCleanup(lambda: [say(log.read_text()) for log in pathlib.Path(self.directory).glob("*.log") if self.failed()])

    def test_it_is_the_plain_manifest_with_a_volume_for_each_pod(self):
        for document in self.documents:
            if not document["apiVersion"].startswith("cert-manager.io"):
                self.assertEqual(list(flaws(document, "V1" + document["kind"], document["kind"])), [])
        self.assertEqual(self.ops_pod["containers"][0]["image"], CONTAINER["image"])
        self.assertEqual([self.node_pod["containers"][0]["volumeMounts"].pop()["name"] for _ in range(2)], ["relay", "tls"])
        for pod in (self.node_pod, self.node_pod, self.ops_pod):
            attributes = pod["volumes"].pop()["csi"]["volumeAttributes"]
            self.assertEqual(attributes["csi.cert-manager.io/fs-group"], str(pod["securityContext"]["runAsGroup"]))
            self.assertEqual(attributes["csi.cert-manager.io/issuer-name"], self.by_kind["Issuer"]["metadata"]["name"])
        self.assertEqual([d["kind"] for d in DOCUMENTS if d not in self.documents], ["ConfigMap"])

    def mount(self, pod, name):
        """Issue or renew the pod's certificates. Returns a function that moves the pod's paths to this host."""
        folders = {}
        for volume in (volume for volume in pod["volumes"] if "csi" in volume):
            attributes = {key.split("/")[1]: string.Template(value).substitute(POD_NAME=name, POD_NAMESPACE="shop")
                          for key, value in volume["csi"]["volumeAttributes"].items()}
            usages = [word.replace(" auth", "Auth") for word in attributes["key-usages"].split(",") if word.endswith(" auth")]
            hosts = [f"DNS:{host}" for host in attributes.get("dns-names", "").split(",") if host]
            made = self.issuer.issue(name, *hosts, common_name=attributes["common-name"], usages=",".join(usages))
            path, = (mount["mountPath"] for mount in pod["containers"][0]["volumeMounts"] if mount["name"] == volume["name"])
            folders[path] = pathlib.Path(self.directory, f"{name}-{volume['name']}")
            project(folders[path], {"ca.crt": made.ca.read_bytes(), "tls.crt": made.certificate.read_bytes(), "tls.key": made.key.read_bytes()})
        return lambda text: re.sub(r"lockstep[\w-]*-\d\.lockstep[\w-]*:\d+", lambda address: f"localhost:{self.ports[address[0]]}",
                                   re.sub("|".join(folders), lambda path: str(folders[path[0]]), text))

    def run_nodes(self, documents, machine="kv"):
        """Start the pods of the StatefulSet. Returns the text of the configuration."""
        folder, by_kind = pathlib.Path(self.directory), {document["kind"]: document for document in documents}
        text = by_kind["ConfigMap"]["data"]["lockstep.toml"].replace('"kv"', f'"{machine}"')
        pods, spec = by_kind["StatefulSet"]["metadata"]["name"], by_kind["StatefulSet"]["spec"]
        hosts = {f"{pods}-{number}": f"{pods}-{number}.{spec['serviceName']}" for number in range(spec["replicas"])}
        self.ports.update({f"{host}:{port}": ports.free_port() for host in hosts.values() for port in (7401, 7501)})
        for name, host in hosts.items():
            project(folder / f"{name}-config", {"lockstep.toml": self.mount(spec["template"]["spec"], name)(text).encode()})
            variables = {"LOCKSTEP_NODE": name, "STATE_DIRECTORY": str(folder / name), "LOCKSTEP_LIMITS_RING": "8MiB",
                         "LOCKSTEP_TESTING_MAP": "16GiB"}
            for kind, port in (("CLIENT", 7401), ("PEER", 7501)):
                variables[f"LOCKSTEP_LISTEN_{kind}"] = f"127.0.0.1:{self.ports[f'{host}:{port}']}"
            command = [settings.PROGRAM, "serve", "--config", folder / f"{name}-config/lockstep.toml"]
            self.addCleanup(process.end, process.start(command, folder / f"{name}.log", variables))
        return text

    def ops_pod_runner(self):
        """Returns a function that runs lockstep as kubectl exec would."""
        moved = self.mount(self.ops_pod, "ops")
        variables = {variable["name"]: moved(variable["value"]) for variable in self.ops_pod["containers"][0]["env"]}
        return lambda *words: process.run([settings.PROGRAM, *words, "--timeout", "1h"], settings.timeout(120), variables)

    def run_backup_pod(self, folder):
        documents = list(yaml.safe_load_all((settings.SOURCE / "dist/kubernetes-backup.yaml").read_text()))
        self.assertEqual([flaw for d in documents for flaw in flaws(d, "V1" + d["kind"], d["kind"])], [])
        pod = documents[-1]["spec"]["template"]["spec"]
        container, = pod["containers"]
        self.assertEqual(container["image"], CONTAINER["image"])
        moved = self.mount(pod, "backup")
        words = [word.replace(container["volumeMounts"][0]["mountPath"], str(folder)) for word in container["args"]]
        variables = {variable["name"]: moved(variable["value"]) for variable in container["env"]}
        self.addCleanup(process.end, process.start([settings.PROGRAM, *words], folder / "backup.log", variables))
        verify = [settings.PROGRAM, "backup", "verify", words[2], "--until", "2"]  # position 1 opens the session
        until(lambda: process.run(verify)[0] == 0, settings.timeout(60), "the backup has the command", pause=0.1)

    def test_the_pods_know_each_other_and_follow_switched_links(self):
        folder, text, run = pathlib.Path(self.directory), self.run_nodes(self.documents), self.ops_pod_runner()
        code, _, errors = run("propose", "put a 1")
        self.assertEqual(code, 0, errors)
        self.run_backup_pod(folder)
        for name in NAMES:
            renamed = self.mount(self.node_pod, name)(text).replace("CN:lockstep-ops", "CN:somebody-else")
            project(folder / f"{name}-config", {"lockstep.toml": renamed.encode()})
        for log in (folder / f"{name}.log" for name in NAMES):
            until(lambda: all(f"{files} reloaded" in log.read_text() for files in ("certificates", "permissions")), settings.timeout(30),
                  log.read_text)
        self.assertIn("refused our certificate", run("propose", "put a 1")[2])

    def test_the_relays_carry_a_bucket_and_a_message_to_a_further_shard(self):
        machine = runners(self.directory)
        for documents in (self.documents, shard_of("kubernetes-tls.yaml")):
            self.run_nodes(documents, machine)
        run, second = self.ops_pod_runner(), f"localhost:{self.ports['lockstep-s2-0.lockstep-s2:7401']}"
        for words in (("list", "--to", second), ("list",), ("shard", "add", second),
                      ("propose", f".give {bucket_of('runner/2')} 0 2", "--entity", OPERATOR), ("propose", "runner/1 " + PASS)):
            code, _, errors = run(*words)
            self.assertEqual(code, 0, errors)
        wait_for_baton(run)


class Image:
    """The unpacked image: its files in `root`, and its settings in `config`."""

    def __init__(self, folder):
        self.root = folder / "root"
        with tarfile.open(settings.BUILD / "package/lockstep-image.tar") as archive:
            manifest, = json.load(archive.extractfile("manifest.json"))
            self.tags = manifest["RepoTags"]
            self.config = json.load(archive.extractfile(manifest["Config"]))["config"]
            for name in manifest["Layers"]:
                with tarfile.open(fileobj=archive.extractfile(name)) as layer:
                    layer.extractall(self.root, numeric_owner=True)
        (self.root / "etc/hosts").touch()


# Arguments: root, volume, configuration, hosts, command. The command becomes process 1 of a read-only root.
CONTAIN = """
root=$1 volume=$2 config=$3 hosts=$4
shift 4
mount --bind -o ro "$root" "$root"
mount --bind "$volume" "$root/var/lib/lockstep"
mount --bind -o ro "$config" "$root/etc/lockstep"
mount --bind -o ro "$hosts" "$root/etc/hosts"
mount -t proc proc "$root/proc"
exec chroot "$root" "$@"
"""


class Pods(Case):
    def setUp(self):
        super().setUp()
        privileges.require_root("to run the pods as the manifest's user")
        self.folder = pathlib.Path(self.directory)
        self.image = Image(self.folder)
        self.network = network.Network(["a", "b", "c", "d"])
        self.addCleanup(self.network.close)
        self.hosts, self.pods = {}, {}  # by the pod's name
        self.addCleanup(lambda: [process.end(pod) for pod in self.pods.values()])
        self.addCleanup(lambda: [say(log.read_text()) for log in self.folder.glob("*.log") if self.failed()])
        (self.folder / "config").mkdir()
        (self.folder / "config/lockstep.toml").write_text(CONFIG_MAP["data"]["lockstep.toml"])

    def contained(self, name, *words):
        security, config = POD["securityContext"], self.image.config
        variables = [*config["Env"], *map("=".join, environment_of(name).items())]
        return [*self.network.prefix(self.hosts[name]), "unshare", "--mount", "--pid", "--kill-child", "sh", "-ec", CONTAIN, "sh",
                self.image.root, self.folder / name, self.folder / "config", self.folder / "hosts",
                "setpriv", f"--reuid={security['runAsUser']}", f"--regid={security['runAsGroup']}", "--clear-groups",
                "--no-new-privs", "--pdeathsig=keep", "env", "-i", *variables, *config["Entrypoint"], *words]

    def start(self, name, host):
        """fsGroup gives the volume to a group. Some drivers do that for every file, and at every start."""
        volume = self.folder / name
        volume.mkdir(exist_ok=True)
        for path in (volume, *volume.rglob("*")):
            shutil.chown(path, group=POD["securityContext"]["fsGroup"])
            path.chmod(path.stat().st_mode | (0o2070 if path.is_dir() else 0o060))
        self.hosts[name] = host
        (self.folder / "hosts").write_text("127.0.0.1 localhost\n" + "".join(
            f"{self.network.address(place)} {pod}.{SERVICE}\n" for pod, place in self.hosts.items()))
        self.pods[name] = process.start(self.contained(name, *self.image.config["Cmd"]), self.folder / f"{name}.log")

    def stop(self, name):
        pod = self.pods.pop(name)
        first = pathlib.Path(f"/proc/{pod.pid}/task/{pod.pid}/children").read_text().strip()
        process.run(["kill", first])
        self.assertEqual(pod.wait(settings.timeout(30)), 0)

    def probe(self, name, kind):
        get = CONTAINER[kind + "Probe"]["httpGet"]
        port, = (port["containerPort"] for port in CONTAINER["ports"] if port["name"] == get["port"])
        url = f"http://{self.network.address(self.hosts[name])}:{port}{get['path']}"
        return process.run(["curl", "--noproxy", "*", "--fail", "--max-time", "2", url])[0] == 0

    def wait(self, name, kind):
        until(lambda: self.probe(name, kind), settings.timeout(60), f"the {kind} probe of {name} passes", pause=0.1)

    def execute(self, *words, codes=(0,)):
        """kubectl exec, in the first pod."""
        code, out, errors = process.run(self.contained(NAMES[0], *words, "--timeout", "2m"), seconds=settings.timeout(90))
        self.assertIn(code, codes, errors)
        return out.strip()

    def test_pods_bootstrap_a_cluster_and_get_new_addresses_and_a_new_volume(self):
        self.assertIn("docker.io/library/" + CONTAINER["image"], self.image.tags)
        for file in ("etcd-api.so", "etcd.proto", "lockstep-transcode.so", "libprotobuf.so.*"):
            self.assertTrue(any(self.image.root.glob(f"usr/**/{file}")), file)
        self.start(NAMES[0], "a")  # the other pods' names are not known yet
        self.wait(NAMES[0], "startup")
        self.assertFalse(self.probe(NAMES[0], "readiness"))
        self.start(NAMES[1], "b")
        self.start(NAMES[2], "c")
        for name in NAMES:
            self.wait(name, "readiness")

        with open(next(self.image.root.glob("usr/**/kv.so")), "ab") as machine:  # a new image
            machine.write(b"newer")
        free = "d"
        for name in reversed(NAMES):  # a rolling restart
            self.execute("propose", "incr", "restarts", "1")
            host, free = free, self.hosts[name]
            self.stop(name)
            self.start(name, host)
            self.wait(name, "readiness")
        self.assertEqual(self.execute("query", "get", "restarts"), "3")
        advice = "lockstep machine upgrade --configured"
        until(lambda: advice in self.execute("status", codes=(0, 3)), settings.timeout(30), advice, pause=0.2)
        self.assertIn("starts on " + ", ".join(NAMES), self.execute(*advice.split()[1:]))

        self.stop(NAMES[2])
        shutil.rmtree(self.folder / NAMES[2])
        self.start(NAMES[2], free)
        self.wait(NAMES[2], "liveness")
        advice = f"lockstep member replace {NAMES[2]}"
        until(lambda: advice in self.execute("status", codes=(0, 3)), settings.timeout(30), advice, pause=0.2)
        self.assertFalse(self.probe(NAMES[2], "readiness"))
        self.execute(*advice.split()[1:])
        self.wait(NAMES[2], "readiness")


if __name__ == "__main__":
    if not sys.argv[1:] or any(word.startswith("Pods") for word in sys.argv[1:]):
        network.enter()
    main()
