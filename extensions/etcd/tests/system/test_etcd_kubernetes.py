# SPDX-License-Identifier: Apache-2.0
"""The Kubernetes API server and kubeadm, unchanged, on a cluster of etcd-api that is set up as docs/etcd.md says: with
TLS and client certificates. `./dev test long etcd` runs these tests."""

import base64
import http.client
import json
import os
import shutil
import ssl
import threading
import tomllib
import urllib.error
import urllib.request

from harness import conda, etcd, process, settings
from harness.case import Case, main, say
from harness.cluster import STEADY
from harness.guides import code_blocks
from harness.ports import free_port
from harness.tls import Identity
from harness.waiting import until

SECONDS = settings.timeout(450)  # on a busy host, an API server needs minutes to load 1.5 GB
GUIDE = "extensions/etcd/docs/etcd.md"
TOKEN = "token-of-the-test"
MAPS, SECRETS, EVENTS, PODS, ACCOUNTS = (
    f"/api/v1/namespaces/default/{kind}" for kind in ("configmaps", "secrets", "events", "pods", "serviceaccounts")
)
NO_ANSWER = (OSError, http.client.HTTPException)


class ApiServer:
    def __init__(self, case, flags):
        """flags: name the store, and may override the others"""
        self.case, self.folder, port = case, case.nodes.directory, free_port()
        self.url = f"https://127.0.0.1:{port}"
        self.context = ssl.create_default_context()
        self.context.check_hostname, self.context.verify_mode = False, ssl.CERT_NONE
        (self.folder / "tokens.csv").write_text(f"{TOKEN},admin,1,system:masters\n")
        (self.folder / "kubeconfig").write_text(
            json.dumps(
                {
                    "apiVersion": "v1",
                    "kind": "Config",
                    "current-context": "test",
                    "clusters": [{"name": "test", "cluster": {"server": self.url, "insecure-skip-tls-verify": True}}],
                    "users": [{"name": "test", "user": {"token": TOKEN}}],
                    "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
                }
            )
        )
        case.shell("openssl genrsa -out accounts.key 2048")
        self.flags = [
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={port}",
            "--endpoint-reconciler-type=none",
            "--cert-dir=serving",
            "--token-auth-file=tokens.csv",
            "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--event-ttl=10s",
            "--etcd-compaction-interval=20s",
            "--watch-cache-sizes=serviceaccounts#0",
            "--service-account-issuer=test",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
        ]
        self.start(flags)

    def start(self, flags):
        self.popen = self.case.background("kube-apiserver", *self.flags, *flags)
        self.wait_ready()

    def wait_ready(self):
        def ready():
            assert self.popen.poll() is None, "the API server has ended"
            return self.attempt("GET", "/readyz")[0] == 200 == self.attempt("GET", "/api/v1/namespaces/default")[0]

        until(ready, SECONDS, lambda: f"the API server is ready: {self.attempt('GET', '/readyz')}", pause=0.5)

    def open(self, method, path, body=None):
        request = urllib.request.Request(
            self.url + path,
            body and json.dumps(body).encode(),
            method=method,
            headers={"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"},
        )
        return urllib.request.urlopen(request, timeout=SECONDS, context=self.context)

    def attempt(self, method, path, body=None):
        """Return the HTTP status and the body. The status is 0 if nobody answers."""
        try:
            with self.open(method, path, body) as answer:
                return answer.status, answer.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()
        except NO_ANSWER as error:
            return 0, str(error)

    def call(self, method, path, body=None):
        """Return the answer to a request that must succeed. Like client-go, repeat it while a cache fills (429)."""
        status, answer = until(
            lambda: (result := self.attempt(method, path, body))[0] != 429 and result, SECONDS, path, pause=0.2
        )
        assert status in (200, 201), f"{method} {path}: {status} {answer[:1000]}"
        return json.loads(answer)

    def create(self, path, name, **fields):
        return self.call("POST", path, {"metadata": {"name": name}, **fields})

    def versions(self, path):
        """Return a list as {name: resource version}, and the list's own resource version."""
        listed = self.call("GET", path)
        return dict(map(identify, listed["items"])), int(listed["metadata"]["resourceVersion"])


def identify(item):
    return item["metadata"]["name"], int(item["metadata"]["resourceVersion"])


class Watch(threading.Thread):
    """Lists the ConfigMaps once, and then follows them as an informer does. It ends when it is told to list again."""

    def __init__(self, api):
        super().__init__(daemon=True)
        self.api, self.events, self.error = api, [], None
        self.state, self.version = api.versions(MAPS)
        self.start()

    def run(self):
        while self.error is None and self.api.popen.poll() is None:
            try:
                with self.api.open("GET", f"{MAPS}?watch=1&resourceVersion={self.version}") as stream:
                    for line in stream:
                        self.take(json.loads(line))
            except NO_ANSWER:
                threading.Event().wait(0.2)

    def take(self, event):
        if event["type"] == "ERROR":
            self.error = event["object"]
            return
        name, self.version = identify(event["object"])
        self.events.append((name, self.version))
        if event["type"] == "DELETED":
            del self.state[name]
        else:
            self.state[name] = self.version


class Writer(threading.Thread):
    """Creates, changes and deletes ConfigMaps. A request may fail during a fault."""

    def __init__(self, api, random):
        super().__init__(daemon=True)
        self.api, self.random, self.acknowledged, self.failures = api, random, [], []
        self.stopping = threading.Event()
        self.start()

    def run(self):
        while not self.stopping.wait(0.01):
            name, method = f"map-{self.random.randrange(20)}", self.random.choice(("POST", "PUT", "PUT", "DELETE"))
            body = (
                {"metadata": {"name": name}, "data": {"value": str(self.random.random())}}
                if method != "DELETE"
                else None
            )
            status, answer = self.api.attempt(method, MAPS if method == "POST" else f"{MAPS}/{name}", body)
            if status in (200, 201) and body:
                self.acknowledged.append(identify(json.loads(answer)))
            elif status not in (200, 404, 409):
                self.failures.append(answer)

    def wait_for_progress(self):
        goal = len(self.acknowledged) + 30
        until(
            lambda: len(self.acknowledged) >= goal,
            SECONDS,
            lambda: f"30 more writes; the last failures: {self.failures[-3:]}",
        )


class KubernetesCase(Case):
    """A subclass sets `nodes`, and `api` if it needs an API server."""

    def shell(self, script):
        environment = {"PATH": f"{settings.BUILD}:{os.environ['PATH']}"}
        if self.nodes.identity:
            environment.update(self.nodes.identity.environment(), LOCKSTEP_ENDPOINTS=",".join(self.nodes.endpoints()))
        code, out, errors = process.run(["bash", "-ec", script], SECONDS, environment, self.directory)
        self.assertEqual(code, 0, out + errors)
        return out

    def background(self, name, *flags):
        output = self.nodes.directory / f"{name}.log"
        popen = process.start([conda.program(name), *flags], output, directory=self.directory)
        self.addCleanup(lambda: say(f"---- {name}\n{output.read_text()[-8000:]}") if self.failed() else None)
        self.addCleanup(process.end, popen)
        return popen

    def check_watch_through(self, *faults):
        """Write during the faults.

        One watch sees every acknowledged write once and in order, and ends up equal to the list.
        """
        watch, writer = Watch(self.api), Writer(self.api, self.random)
        self.addCleanup(writer.stopping.set)
        for fault in faults:
            writer.wait_for_progress()
            fault(writer)
        writer.wait_for_progress()
        writer.stopping.set()
        writer.join()
        until(
            lambda: watch.error or watch.state == self.api.versions(MAPS)[0],
            SECONDS,
            lambda: f"the watch has {watch.state}",
        )
        self.assertIsNone(watch.error)
        versions = [version for _, version in watch.events]
        self.assertEqual(versions, sorted(set(versions)))
        until(lambda: set(writer.acknowledged) <= set(watch.events), SECONDS, "the watch has every acknowledged write")
        say(f"{len(watch.events)} events; {len(writer.failures)} requests failed, the last with {writer.failures[-1:]}")

    def kill_the_leader(self, writer):
        leader = self.nodes.settled()
        leader.kill()
        writer.wait_for_progress()
        leader.start()


class GuideCluster(KubernetesCase):
    def setUp(self):
        super().setUp()
        config = tomllib.loads(code_blocks(GUIDE, "toml")[0])
        certificates, command = code_blocks(GUIDE, "sh")[:2]
        self.nodes = self.cluster(
            name=config["cluster"],
            machine=config["machine"],
            sections={**STEADY, **{name: config[name] for name in ("limits", "tls", "access")}},
        )
        self.shell(certificates)
        self.nodes.identity = Identity(self.nodes.directory / "tls", "ops")
        self.nodes.start().settled()
        for node in self.nodes.nodes:
            command = command.replace(config["node"][node.name]["client"], node.client_endpoint)
        self.storage_flags = [word for word in command.split() if word.startswith("--")]


class Kubeadm(GuideCluster):
    def preflight(self, external):
        """Return what the checks of `kubeadm init` say.

        The last check fails for lack of a container runtime, so no image is pulled.
        """
        header = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
        version = self.shell(f"{conda.program('kubeadm')} version -o short").strip()
        (self.nodes.directory / "kubeadm.yaml").write_text(
            "\n---\n".join(
                map(
                    json.dumps,
                    [
                        {
                            **header,
                            "kind": "InitConfiguration",
                            "localAPIEndpoint": {"advertiseAddress": "10.0.0.1"},
                            "nodeRegistration": {"name": "localhost", "criSocket": "unix:///nonexistent"},
                        },
                        {
                            **header,
                            "kind": "ClusterConfiguration",
                            "kubernetesVersion": version,
                            "etcd": {"external": external},
                        },
                    ],
                )
            )
        )
        return self.shell(
            f"{conda.program('kubeadm')} init phase preflight --config kubeadm.yaml --ignore-preflight-errors=all -v=1 "
            "2>&1 || true"
        )

    def test_the_preflight_accepts_the_cluster_as_an_external_etcd(self):
        flags = dict(flag.removeprefix("--etcd-").split("=") for flag in self.storage_flags)
        said = self.preflight(
            {
                "endpoints": flags["servers"].split(","),
                **{f"{name}File": f"{self.directory}/{flags[f'{name}file']}" for name in ("ca", "cert", "key")},
            }
        )
        self.assertRegex(said, "(?s)validating the external etcd version.*Pulling images")
        self.assertNotIn("ExternalEtcd", said)

        old = etcd.Etcd(f"{self.directory}/etcd", "3.4")
        self.addCleanup(old.close)
        self.assertRegex(
            self.preflight({"endpoints": [f"http://{old.endpoint}"]}), "ExternalEtcdVersion.*only supports"
        )


class Kubernetes(GuideCluster):
    def setUp(self):
        super().setUp()
        self.api = ApiServer(self, self.storage_flags)

    def etcdctl(self, words):
        return self.shell(
            f"etcdctl --endpoints {self.nodes.endpoints()[0]} --cacert tls/ca.pem --cert tls/ops.pem --key tls/ops.key "
            f"{words} 2>&1 || true"
        )

    def check_deployment(self, name):
        """The controller manager elects itself with a Lease object, and its controllers make the Pods."""
        self.shell(
            f"{conda.program('kubectl')} --kubeconfig=kubeconfig --cache-dir=cache "
            f"create deployment {name} --image=none --replicas=3"
        )
        until(
            lambda: len(self.api.versions(f"{PODS}?labelSelector=app={name}")[0]) == 3,
            SECONDS,
            f"three Pods of {name}",
            pause=0.5,
        )

    def start_controllers(self, *flags):
        return self.background(
            "kube-controller-manager",
            "--kubeconfig=kubeconfig",
            "--secure-port=0",
            "--controllers=deployment,replicaset,serviceaccount",
            *flags,
        )

    def check_pages(self):
        """The API server has no cache of ServiceAccounts here, so each page is a Range at the first page's revision."""
        names = [f"page-{number:02}" for number in range(25)]
        for name in names:
            self.api.create(ACCOUNTS, name)
        pages = [self.api.call("GET", f"{ACCOUNTS}?limit=10")]
        self.api.call("DELETE", f"{ACCOUNTS}/{names[-1]}")
        while token := pages[-1]["metadata"].get("continue"):
            pages.append(self.api.call("GET", f"{ACCOUNTS}?limit=10&continue={token}"))
        self.assertEqual(
            [[item["metadata"]["name"] for item in page["items"]] for page in pages],
            [names[:10], names[10:20], names[20:]],
        )

    def test_the_api_server_works_through_killed_leaders_and_its_own_restart(self):
        self.api.create(EVENTS, "brief", involvedObject={"namespace": "default"})
        self.check_pages()
        controllers = self.start_controllers()
        self.check_deployment("web")
        process.end(controllers)
        until(lambda: self.api.attempt("GET", f"{EVENTS}/brief")[0] == 404, SECONDS, "the Event expires", pause=0.5)

        self.check_watch_through(*[self.kill_the_leader] * 5)
        until(
            lambda: "has been compacted" in self.etcdctl("get any --rev 1"), SECONDS, "the API server compacts", pause=1
        )

        secrets = {
            f"large-{number}": {"key": base64.b64encode(self.random.randbytes(1 << 20)).decode()}
            for number in range(12)
        }
        for name, data in secrets.items():
            self.api.create(SECRETS, name, data=data)
        self.assertEqual(
            self.api.attempt("POST", SECRETS, {"metadata": {"name": "large-0"}, "data": secrets["large-1"]})[0], 409
        )
        secrets["large-0"] = secrets["large-1"]
        self.api.call("PUT", f"{SECRETS}/large-0", {"metadata": {"name": "large-0"}, "data": secrets["large-0"]})
        process.end(self.api.popen)
        self.api.start(self.storage_flags)  # fills its cache of Secrets with one Range
        listed = {
            item["metadata"]["name"]: item["data"]
            for item in self.api.call("GET", f"{SECRETS}?resourceVersion=0")["items"]
        }
        self.assertTrue(listed == secrets, f"the Secrets differ: {list(listed)}")

    def upgrade(self, _):
        (self.nodes.directory / "next.so").write_bytes((settings.BUILD / "etcd-api.so").read_bytes() + b"another build")
        say(self.shell(f"lockstep machine upgrade ./next.so --confirm {self.nodes.name} --timeout {SECONDS}s"))

    def replace_the_leader(self, writer):
        lost = self.nodes.settled()
        lost.kill()
        shutil.rmtree(lost.data)
        writer.wait_for_progress()
        lost.start()
        until(lambda: f"lockstep member replace {lost.name} --client" in lost.output.read_text(), SECONDS, lost.tail)
        self.nodes.change("replace", lost.name)
        self.nodes.hand_over(lost)

    def restore(self):
        self.nodes.stop()
        for node in self.nodes.nodes:
            shutil.rmtree(node.data)
        self.shell("lockstep backup restore saved --config lockstep.toml --node n1")
        first, *others = self.nodes.nodes
        first.start()
        for node in others:
            node.start()
            node.status_now()
            self.nodes.change("add", node.name, "--client", node.client_endpoint, "--peer", node.peer_endpoint)

    def check_restore(self, saved):
        """The API server's clients are told to list again, and then see the backup at a newer resource version."""
        watch = Watch(self.api)
        self.api.call("DELETE", f"{MAPS}/deleted-by-mistake")
        _, last = identify(self.api.create(MAPS, "after-the-backup"))
        until(lambda: "after-the-backup" in watch.state, SECONDS, "the watch is up to date")
        self.restore()
        self.assertEqual(until(lambda: watch.error, SECONDS, "the watch is told to list again")["code"], 410)
        self.api.wait_ready()
        _, written = identify(self.api.create(SECRETS, "after-the-restore"))
        self.assertGreater(written, last)
        for path in (MAPS, f"{MAPS}?resourceVersion=0"):  # a consistent list, and the API server's cache
            until(lambda: self.api.versions(path)[1] >= written, SECONDS, f"{path} is up to date", pause=0.2)
            self.assertEqual(self.api.versions(path)[0], saved)

    def test_the_api_server_goes_on_through_an_upgrade_a_replaced_member_and_two_restores(self):
        self.start_controllers("--leader-elect=false")  # an elected controller manager exits after an outage of 10 s
        self.check_deployment("before")
        self.check_watch_through(self.upgrade, self.replace_the_leader)

        # The API server panics if a restore goes back to before its first compaction, which creates this key.
        until(
            lambda: self.etcdctl("get compact_rev_key").startswith("compact_rev_key\n"),
            SECONDS,
            "the API server compacts",
            pause=1,
        )
        self.api.create(MAPS, "deleted-by-mistake")
        saved, _ = self.api.versions(MAPS)
        self.shell(f"lockstep backup create --to saved --timeout {SECONDS}s")
        for _ in range(2):
            self.check_restore(saved)
        self.check_deployment("after")
        self.check_watch_through(self.kill_the_leader)


if __name__ == "__main__":
    main()
