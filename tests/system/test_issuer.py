# SPDX-License-Identifier: Apache-2.0
"""Certificates of another issuer (TL7, C17), and files that differ between nodes."""

import json
import pathlib

from harness import process, settings
from harness.case import Case, main
from harness.clients import open_clients
from harness.issuer import Issuer
from harness.tls import ALL_PERMISSIONS
from harness.waiting import until


def with_name(text, name, certificate_name):
    return text.replace(f"[node.{name}]\n", f"[node.{name}]\ncertificate_name = {json.dumps(certificate_name)}\n")


class IssuerCase(Case):
    def company(self, nodes):
        """A cluster whose nodes have a SPIFFE id and an address. The harness connects as the client admin."""
        cluster = self.cluster(nodes=nodes, sections={"tls": {"peers": "require"}})
        self.issuer = Issuer(cluster.directory / "tls")
        cluster.identity = self.issuer.issue("admin", common_name="Ann Admin")
        cluster.sections["access.admin"] = {"certificate_name": "CN:Ann Admin", "permissions": ALL_PERMISSIONS}
        cluster.write_config()
        for member in cluster.nodes:
            self.issuer.issue(member.name, f"URI:spiffe://corp/{member.name}", "IP:127.0.0.1")
            cluster.config.write_text(
                with_name(cluster.config.read_text(), member.name, f"URI:spiffe://corp/{member.name}")
            )
        return cluster

    def lockstep(self, identity, to, *words):
        return process.run(
            [settings.PROGRAM, *words, "--to", to, "--timeout", "1h"], settings.timeout(60), identity.environment()
        )

    def wait_logged(self, member, words):
        until(lambda: words in member.output.read_text(), settings.timeout(30), member.tail)


class Clients(IssuerCase):
    def check_all(self, identity, to, refusal=None, uris=""):
        environment = {**identity.environment(), "LOCKSTEP_NODE_URIS": uris}
        code, _, errors = process.run(
            [settings.PROGRAM, "propose", "put a 1", "--timeout", "1h", "--to", to], settings.timeout(60), environment
        )
        self.assertEqual(code == 0, refusal is None, errors)
        self.assertRegex(errors, refusal or "^")
        for client in open_clients(self, [to], environment, timeout=3600):
            failure = client.start("propose", command="put a 1").exception(settings.timeout(60))
            self.assertRegex(
                str(failure), f"^HandshakeFailed: .*({refusal})" if refusal else "^None$", client.driver.language
            )

    def test_every_client_checks_the_host_or_the_uri_under_an_intermediate_ca(self):
        cluster = self.company(1).start()
        server, admin = cluster.settled(), cluster.identity
        to = server.client_endpoint
        self.check_all(admin, to)
        self.check_all(self.issuer.issue("stranger", "DNS:shop.corp"), to, "rejected our certificate")
        self.wait_logged(server, "none of its names (DNS:shop.corp, CN:service) is listed")

        self.issuer.issue("n1", "URI:spiffe://corp/n1", common_name="localhost")
        until(lambda: self.lockstep(admin, to, "status")[0] == 4, settings.timeout(30), server.tail)
        self.check_all(admin, to.replace("127.0.0.1", "localhost"), "mismatch|ALTNAME")
        self.check_all(admin, to, "mismatch", uris="spiffe://corp/n2")
        self.check_all(admin, to, uris="spiffe://corp/n2,spiffe://corp/n1")


class Nodes(IssuerCase):
    def test_a_new_member_needs_no_restart_of_the_others(self):
        cluster = self.company(1).start()
        leader, newcomer = cluster.settled(), cluster.newcomer("n2")
        self.issuer.issue("n2", "DNS:n2.corp", "IP:127.0.0.1")
        newcomer.config.write_text(with_name(newcomer.config.read_text(), "n2", "DNS:n2.corp"))
        cluster.nodes.append(newcomer)
        newcomer.start()
        self.wait_logged(leader, "none of its names (DNS:n2.corp, CN:service) is listed")
        cluster.config.write_text(newcomer.config.read_text())
        self.wait_logged(leader, "permissions reloaded")
        code, _, errors = self.lockstep(
            cluster.identity,
            leader.client_endpoint,
            "member",
            "add",
            "n2",
            "--client",
            newcomer.client_endpoint,
            "--peer",
            newcomer.peer_endpoint,
        )
        self.assertEqual(code, 0, errors)
        leader.write(b"put a 1")
        self.assertEqual(newcomer.read(b"get a").reply, b"1")

    def test_a_forgotten_or_mistyped_file_is_shown_until_it_is_mended(self):
        cluster = self.company(3)
        before = cluster.config.read_text() + '[access.app]\npermissions = ["read", "write"]\n'
        after = before.replace('["read", "write"]\n', '["read"]\n')
        cluster.config.write_text(before)
        late = cluster["n3"].config = pathlib.Path(cluster.directory, "n3.toml")
        late.write_text(before)
        cluster.start().settled()

        def wait_problems(*expected):
            def said():
                problems = json.loads(cluster["n1"].get("/status.json")[1]).get("problems", [])
                return [problem["text"] for problem in problems if problem["code"].startswith(("settings", "reload"))]

            until(
                lambda: len(texts := said()) == len(expected) and all(map(str.__contains__, texts, expected)),
                settings.timeout(60),
                lambda: f"{expected} in {said()}",
                pause=0.2,
            )

        cluster.config.write_text(after)
        difference = "The nodes differ in [access] (n1, n2 vs. n3)."
        wait_problems(difference)
        late.write_text(after.replace("[access.app]", "[acess.app]"))
        wait_problems("n3 keeps its previous permissions", difference)
        self.assertRegex(
            cluster["n3"].get("/metrics")[1], r'lockstep_problem\{code="reload_failed",level="warn",subject="n3"\} 1'
        )
        late.write_text(after)
        wait_problems()


if __name__ == "__main__":
    main()
