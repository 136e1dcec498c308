# SPDX-License-Identifier: Apache-2.0
"""`lockstep cert`, and a running node that reads certificates again."""

import json
import pathlib
import signal

from harness import process, settings
from harness.case import Case, main
from harness.waiting import until


class Certificates(Case):
    def run_here(self, *command, code=0):
        result = process.run(command, settings.timeout(30), directory=self.directory)
        self.assertEqual(result[0], code, result)
        return result[1]

    def cert(self, *words, code=0):
        return json.loads(self.run_here(settings.PROGRAM, "cert", *words, "-o", "json", code=code))

    def verify(self, name, code=0):
        self.run_here(
            "openssl",
            "verify",
            "-x509_strict",
            "-purpose",
            "sslserver",
            "-CAfile",
            "tls/ca.pem",
            f"tls/{name}.pem",
            code=code,
        )

    def test_renewing_keeps_key_and_hosts_and_a_ca_is_rotated(self):
        self.cluster(nodes=1)
        self.cert("ca")
        hosts = self.cert("node", "n1", "--host", "db.example.org")["hosts"]
        self.assertCountEqual(hosts, ["127.0.0.1", "db.example.org", "localhost", "::1"])
        key = pathlib.Path(self.directory, "tls/n1.key")
        before = key.read_bytes()
        self.assertEqual(len(self.cert("ca", "--rotate")["certificates"]), 2)
        self.verify("n1")
        self.cert("ca", "--retire")
        self.verify("n1", code=2)
        self.assertEqual((self.cert("node", "n1")["hosts"], key.read_bytes()), (hosts, before))
        self.verify("n1")
        self.cert("node", "n1", "--new-key")
        self.assertNotEqual(key.read_bytes(), before)

    def test_a_mistyped_node_name_is_reported_as_such(self):
        self.cluster(nodes=1)
        self.cert("ca")

        code, _, errors = process.run([settings.PROGRAM, "cert", "node", "node1"], directory=self.directory)
        self.assertEqual(code, 2)
        self.assertIn("the configuration file has no node node1", errors)

    def test_openssl_reads_our_revocation_list(self):  # TL6
        self.cert("ca", "--cluster", "demo")
        for name in "ab":
            self.cert("client", name)
        self.assertEqual(self.cert("revoke", "tls/a.pem")["revoked"], 1)
        for name, code in (("a", 2), ("b", 0)):
            self.run_here(
                *(
                    f"openssl verify -x509_strict -crl_check -CAfile tls/ca.pem -CRLfile tls/ca.crl tls/{name}.pem"
                ).split(),
                code=code,
            )

    def test_an_outdated_list_of_a_root_ca_revokes_an_intermediate_ca_and_a_forged_list_is_refused(self):  # TL6
        def openssl(words):
            self.run_here("openssl", *words.split())

        def make(name, signer, *extensions):
            openssl(
                f"req -x509 -config empty -newkey ed25519 -nodes -keyout {name}.key "
                f"-out {name}.pem -subj /CN={name.rstrip('23')} "
                + (f"-CA {signer}.pem -CAkey {signer}.key " if signer else "")
                + " ".join("-addext " + e for e in extensions)
            )

        def publish(signer):
            openssl(
                f"ca -config ca.cnf -cert {signer}.pem -keyfile {signer}.key -gencrl -crlexts {signer} -out list.pem "
                "-crl_lastupdate 20010101000000Z -crl_nextupdate 20010102000000Z"
            )
            openssl(f"crl -in list.pem -outform DER -out {cluster.authority.folder}/ca.crl")

        def status(code):
            flags = ["--ca", cluster.identity.ca, "--certificate", "admin.pem", "--key", "admin.key"]
            result = process.run_through_stalls(
                [settings.PROGRAM, "status", "--to", node.client_endpoint, *flags], directory=self.directory
            )
            self.assertEqual(result[0] == 4, code == 4, result)
            return result[1] + result[2]

        cluster, here = self.cluster(nodes=1, tls=True), pathlib.Path(self.directory)
        node = cluster["n1"]
        (here / "empty").touch()
        key_ids = {
            "root": "01",
            "root2": "01",
            "root3": "03",
            "issuing": "04",
        }  # root2 forges root; root3 is its earlier key
        (here / "ca.cnf").write_text(
            "[ca]\ndefault_ca = c\n[c]\ndatabase = index\ndefault_md = default\n"
            + "".join(f"[{name}]\nauthorityKeyIdentifier = DER:30038001{key_id}\n" for name, key_id in key_ids.items())
        )
        (here / "index").touch()
        for name, key_id in key_ids.items():
            make(
                name,
                "root" if name == "issuing" else None,
                "basicConstraints=critical,CA:TRUE",
                f"subjectKeyIdentifier={key_id}",
            )
        make(
            "admin",
            "issuing",
            f"subjectAltName=URI:lockstep://{cluster.name}/client/admin",
            "extendedKeyUsage=clientAuth",
        )
        for file, more in ((here / "admin.pem", "issuing.pem"), (cluster.identity.ca, "root.pem")):
            file.write_text(file.read_text() + (here / more).read_text())
        publish("root")
        cluster.start().settled()
        self.assertTrue(node.has_problem("crl_outdated"))
        status(0)
        openssl("ca -config ca.cnf -cert root.pem -keyfile root.key -revoke issuing.pem")
        for signer, words, times, code in (
            ("root2", "has a list that its CA has not signed", 1, 0),
            ("root3", "revoked=1", 1, 0),
            ("root", "revoked=1", 2, 4),
        ):
            publish(signer)
            until(lambda: node.output.read_text().count(words) >= times, settings.timeout(20), node.tail)
            self.assertEqual("as revoked" in status(code), code == 4)
        cluster.stop()

    def test_mistakes_change_no_file(self):
        self.assertIn("--cluster", self.cert("ca", code=2)["text"])
        self.assertIn("cert ca", self.cert("client", "a", code=2)["text"])
        self.cert("ca", "--cluster", "demo")
        self.cert("client", "a")
        folder = pathlib.Path(self.directory, "tls")
        before = {file: file.read_bytes() for file in folder.iterdir()}
        for words, code in (
            ("ca", 5),
            ("client ca --new-key", 5),
            ("node a --host h", 5),
            ("client ../b", 2),
            ("node n1", 2),
            ("node n1 --host h:1", 2),
            ("client b --valid 0s", 2),
            ("ca --rotate --retire", 2),
            ("revoke b", 2),
            ("revoke ca", 2),
            ("revoke tls/a.pem --old-keys", 2),
        ):
            self.cert(*words.split(), code=code)
        self.assertEqual({file: file.read_bytes() for file in folder.iterdir()}, before)

    def test_a_certificate_with_two_lockstep_names_has_none(self):
        for second, kind in (("spiffe://demo/a", "client"), ("lockstep://demo/node/n1", "nobody")):
            self.run_here(
                *"openssl req -x509 -newkey ed25519 -nodes -keyout a.key -out a.pem -subj /CN=a -addext".split(),
                f"subjectAltName=URI:lockstep://demo/client/a,URI:{second}",
            )
            self.assertEqual(self.cert("show", "a.pem")["certificates"][0]["kind"], kind)

    def test_a_node_reloads_on_sighup_and_refuses_a_half_replaced_pair(self):
        cluster = self.cluster(nodes=1, tls=True).start()
        node = cluster["n1"]

        def logs(words):
            until(lambda: words in node.output.read_text(), settings.timeout(20), words)

        logs("started:")
        node.popen.send_signal(signal.SIGHUP)
        logs("permissions reloaded: clients=1")
        cluster.authority.node("n2").key.rename(cluster.authority.folder / "n1.key")
        logs("keeping the previous ones: the key")
        cluster.stop()


if __name__ == "__main__":
    main()
