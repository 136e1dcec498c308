# SPDX-License-Identifier: Apache-2.0
"""HAProxy and nginx with the configurations of docs/load-balancers.md, in front of the nodes of a Network."""

import pathlib
import re
import shutil
import socket

from harness import network, ports, process, settings
from harness.waiting import until

GUIDE = (settings.SOURCE / "docs/load-balancers.md").read_text()
NAME = "db.example.org"
TCP = "HAProxy for TCP"
GRPC_PROXIES = ("HAProxy for gRPC", "nginx for gRPC")

# In a user namespace, root is the only user that nginx can give its directories to.
NGINX = """daemon off; master_process off; user root; pid nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    %s
}"""


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def without_tls_for_clients(text):
    text = re.sub(r"(bind :7400) ssl .*", r"\1 proto h2", text)
    return re.sub(r"(?m)^ *ssl_.*\n", "", text).replace("7400 ssl", "7400")


class Balancers:
    def __init__(self, case, guide=GUIDE):
        self.case, self.guide = case, guide
        self.files = pathlib.Path(case.directory, "proxy")
        self.files.mkdir()

    def issue_certificates(self, nodes, name="proxy", permissions=("read", "write")):
        """For the gRPC proxies. Call this before the nodes start."""
        for node in nodes.nodes:
            nodes.authority.node(node.name, "--host", NAME, host=node.host)

        proxy = nodes.grant(name, list(permissions))
        server = nodes.authority.node("n1", "--host", NAME, host=nodes.nodes[0].host)
        for stem, identity in ((name, proxy), ("db", server)):
            (self.files / f"{stem}.pem").write_text(identity.certificate.read_text() + identity.key.read_text())
            shutil.copy(identity.key, self.files / f"{stem}.key")
        for file in ("ca.pem", "callers.pem"):
            shutil.copy(proxy.ca, self.files / file)
        return proxy

    def start(self, heading, edit=str, cluster_id=""):
        """Run the configuration under this heading of the guide, and return its port."""
        program, text = re.search(rf"(?s)\n## {heading}\n.*?```(haproxy|nginx)\n(.*?\n)```", self.guide).groups()
        port = ports.free_port()
        text = edit(text).replace("7400", str(port))
        text = text.replace('"" "";', f'"" "{cluster_id}";')  # nginx does not read the environment
        text = text.replace("10.0.0.", network.PREFIX).replace("/etc/proxy", str(self.files))

        file = self.files / f"{port}.conf"
        file.write_text(NGINX % text if program == "nginx" else text)
        arguments = ["-e", "stderr", "-p", ".", "-c"] if program == "nginx" else ["-db", "-n", "100", "-f"]
        log = file.with_suffix(".log")
        command = [shutil.which(program) or f"/usr/sbin/{program}", *arguments, file]
        environment = {"LOCKSTEP_CLUSTER_ID": cluster_id} if cluster_id else {}
        self.case.addCleanup(process.end, process.start(command, log, environment, self.files))
        until(lambda: is_listening(port), settings.timeout(60), log.read_text)
        return port
