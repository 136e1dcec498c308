# SPDX-License-Identifier: Apache-2.0
"""A real Kubernetes on this computer, without a registry or a route to the outside. Needs root, and network.enter().

The control plane and CoreDNS run beside the test, at the bridge of network.py. Each host has its own namespaces and
cgroups, in which kubernetes_host.sh runs containerd, a kubelet and kube-proxy. A volume is a folder that every host can
mount."""

import contextlib
import hashlib
import io
import json
import os
import pathlib
import secrets
import tarfile

from harness import conda, network, privileges, process, settings
from harness.issuer import Issuer
from harness.waiting import until

CGROUPS = pathlib.Path("/sys/fs/cgroup")
CONTROLLERS = ("cpu", "cpuacct", "cpuset", "memory", "devices", "freezer", "blkio", "pids", "systemd")
SERVICES, API_SERVICE = "10.79.0.0/24", "10.79.0.1"
VOLUMES = 24


def archive_add(archive, name, content, mode=0o644):
    member = tarfile.TarInfo(name)
    member.size, member.mode = len(content), mode
    archive.addfile(member, io.BytesIO(content))


def image_derive(base, path, tag, files, **changes):
    """Write the image `base` with a further layer of files {path: bytes}, and with changes to its settings."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as archive:
        for name, content in files.items():
            archive_add(archive, name, content)
    with tarfile.open(base) as old, tarfile.open(path, "w") as new:
        (manifest,) = json.load(old.extractfile("manifest.json"))
        config = json.load(old.extractfile(manifest["Config"]))
        config["config"].update(changes)
        config["rootfs"]["diff_ids"].append("sha256:" + hashlib.sha256(layer.getvalue()).hexdigest())
        config.pop("history", None)
        for name in manifest["Layers"]:
            new.addfile(old.getmember(name), old.extractfile(name))
        manifest = {"Config": "config.json", "RepoTags": [tag], "Layers": [*manifest["Layers"], "last.tar"]}
        archive_add(new, "last.tar", layer.getvalue())
        archive_add(new, "config.json", json.dumps(config).encode())
        archive_add(new, "manifest.json", json.dumps([manifest]).encode())
    return path


class Kubernetes(contextlib.ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder = pathlib.Path(folder)
        self.config, self.daemons = self.folder / "kubeconfig", {}
        self.environment = {
            "PATH": f"{conda.FOLDER}/bin:{os.environ['PATH']}",
            "KUBECONFIG": str(self.config),
            "HOME": str(self.folder),
            "no_proxy": "*",
            "NO_PROXY": "*",
        }

    def run(self, *words, stdin="", check=True):
        """Run kubectl or helm. Returns the standard output; None if the command has failed, and `check` is false."""
        code, out, errors = process.run(
            words, settings.timeout(400), self.environment, self.folder, stdin=stdin.encode()
        )
        assert code == 0 or not check, f"{words}: exit {code}\n{out}{errors}"
        return out if code == 0 else None

    def apply(self, *objects):
        self.run(
            "kubectl",
            "apply",
            "--filename",
            "-",
            stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}),
        )

    def _start(self, log, *words, prefix=()):
        self.daemons[log] = process.start(words, self.folder / f"{log}.log", self.environment, self.folder, prefix)
        self.callback(process.end, self.daemons[log])

    def _wait(self, *words):
        def succeeds():
            for log, popen in self.daemons.items():
                assert popen.poll() is None, f"{log} has ended:\n" + (self.folder / f"{log}.log").read_text()[-2000:]
            return self.run("kubectl", *words, check=False) is not None

        until(succeeds, settings.timeout(300), f"kubectl {words}", pause=1)

    def start(self, hosts, images):
        """hosts: their names. images: archives; the first also serves as the sandbox of each pod."""
        self.network = self.enter_context(contextlib.closing(network.Network(hosts)))
        with contextlib.suppress(FileNotFoundError):
            pathlib.Path("/proc/sys/net/bridge/bridge-nf-call-iptables").write_text("0")
        self._start_control_plane()
        sandbox = image_derive(
            images[0], self.folder / "sandbox.tar", "sandbox:1", {}, Entrypoint=["sleep", "infinity"], Cmd=[]
        )
        routes = {f"10.78.{number}.0/24": self.network.address(host) for number, host in enumerate(hosts)}
        for host, (pods, address) in zip(hosts, routes.items()):
            for prefix in ((), *(self.network.prefix(other) for other in hosts if other != host)):
                privileges.run(*prefix, "ip", "route", "add", pods, "via", address, network=True)
            self._start_host(host, pods, [sandbox, *images])
        self.apply(*map(self._volume, range(VOLUMES)))
        self._wait("wait", "--for", "condition=Ready", *(f"node/{host}" for host in hosts))
        self._wait("get", "serviceaccount", "default")

    def _start_control_plane(self):
        server, token = (
            Issuer(self.folder / "issuer").issue("api", f"IP:{network.CLIENT}", f"IP:{API_SERVICE}"),
            secrets.token_hex(),
        )
        (self.folder / "tokens").write_text(f"{token},test,test,system:masters\n")
        self.config.write_text(
            json.dumps(
                {
                    "apiVersion": "v1",
                    "kind": "Config",
                    "current-context": "test",
                    "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
                    "users": [{"name": "test", "user": {"token": token}}],
                    "clusters": [
                        {
                            "name": "test",
                            "cluster": {
                                "server": f"https://{network.CLIENT}:6443",
                                "certificate-authority": str(server.ca),
                            },
                        }
                    ],
                }
            )
        )
        self.config.chmod(0o600)
        self.run("openssl", "genrsa", "-out", "accounts.key")
        self._start("etcd", "etcd", "--data-dir=etcd", "--unsafe-no-fsync")
        self._start(
            "api",
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={network.CLIENT}",
            f"--tls-cert-file={server.certificate}",
            f"--tls-private-key-file={server.key}",
            "--token-auth-file=tokens",
            "--authorization-mode=RBAC",
            f"--service-cluster-ip-range={SERVICES}",
            "--service-account-issuer=https://test",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            "--kubelet-preferred-address-types=InternalIP",
        )
        self._wait("get", "--raw", "/readyz")
        common = (f"--kubeconfig={self.config}", "--leader-elect=false")
        self._start("scheduler", "kube-scheduler", *common)
        self._start(
            "controllers", "kube-controller-manager", *common, f"--flex-volume-plugin-dir={self.folder}/plugins"
        )
        (self.folder / "Corefile").write_text(  # names are cached for as long as in a cluster of kubeadm
            f". {{\nbind {network.CLIENT}\ncache 30\n"
            f"kubernetes cluster.local {{\nttl 30\nkubeconfig {self.config}\n}}\n}}\n"
        )
        self._start("dns", "coredns")

    def _cgroups(self, host):
        """Make the host's cgroups. In version 1 they lie below those of this process, whose limits so stay in force."""
        name, own = f"lockstep-{os.getpid()}-{host}", {}
        for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            own.update({controller.removeprefix("name="): path for controller in controllers.split(",")})
        is_unified = (CGROUPS / "cgroup.controllers").exists()
        groups = (
            {CGROUPS / name}
            if is_unified
            else {pathlib.Path(f"{CGROUPS}/{c}{own[c]}", name).resolve() for c in CONTROLLERS}
        )
        for group in groups:
            group.mkdir()
            self.callback(
                until,
                lambda group=group: process.run(["find", group, "-depth", "-type", "d", "-delete"])[0] == 0,
                settings.timeout(60),
                f"{group} is empty",
                pause=0.5,
            )
            for file in (
                () if is_unified else (file for file in ("cpuset.cpus", "cpuset.mems") if (group / file).exists())
            ):
                (group / file).write_text((group.parent / file).read_text())
        return groups

    def _start_host(self, host, pods, images):
        home = self.folder / host
        (home / "cni").mkdir(parents=True)
        (home / "cni/pods.conflist").write_text(
            json.dumps(
                {
                    "cniVersion": "0.4.0",
                    "name": "pods",
                    "plugins": [
                        {
                            "type": "ptp",
                            "ipam": {"type": "host-local", "subnet": pods, "routes": [{"dst": "0.0.0.0/0"}]},
                        }
                    ],
                }
            )
        )
        (home / "containerd.toml").write_text(
            'version = 2\n[plugins."io.containerd.grpc.v1.cri"]\nsandbox_image = "sandbox:1"\n'
            "restrict_oom_score_adj = true\ndisable_apparmor = true\ndisable_hugetlb_controller = true\n"
            f'cni = {{bin_dir = "/usr/lib/cni", conf_dir = "{home}/cni"}}\n'
            f'[plugins."io.containerd.internal.v1.opt"]\npath = "{home}/opt"\n'
        )
        (home / "kubelet.json").write_text(
            json.dumps(
                {
                    "apiVersion": "kubelet.config.k8s.io/v1beta1",
                    "kind": "KubeletConfiguration",
                    "clusterDomain": "cluster.local",
                    "clusterDNS": [network.CLIENT],
                    "resolvConf": "",
                    "authorization": {"mode": "AlwaysAllow"},
                    "authentication": {"webhook": {"enabled": False}, "anonymous": {"enabled": True}},
                    "failSwapOn": False,
                    "failCgroupV1": False,
                    "oomScoreAdj": 0,
                    "volumePluginDir": str(home / "plugins"),
                    "imageGCHighThresholdPercent": 100,
                    "evictionHard": {"memory.available": "1Mi"},
                }
            )
        )
        enter = "".join(f"echo $$ >{group}/cgroup.procs; " for group in self._cgroups(host))
        self._start(
            host,
            "unshare",
            "--mount",
            "--uts",
            "--ipc",
            "--cgroup",
            "--pid",
            "--mount-proc",
            "--kill-child",
            "bash",
            pathlib.Path(__file__).with_name("kubernetes_host.sh"),
            home,
            self.network.address(host),
            network.CLIENT,
            " ".join(CONTROLLERS),
            *images,
            prefix=(*self.network.prefix(host), "sh", "-ec", enter + 'exec "$@"', "sh"),
        )

    def _volume(self, number):
        folder = self.folder / f"volume{number}"
        folder.mkdir()
        anywhere = {
            "nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]
        }
        return {
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": folder.name},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "capacity": {"storage": "1Ti"},
                "local": {"path": str(folder)},
                "nodeAffinity": {"required": anywhere},
            },
        }
