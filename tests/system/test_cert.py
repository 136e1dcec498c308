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
        result = process.run(command, settings.patience(30), directory=self.directory)
        self.assertEqual(result[0], code, result)
        return result[1]

    def cert(self, *words, code=0):
        return json.loads(self.run_here(settings.PROGRAM, "cert", *words, "-o", "json", code=code))

    def verify(self, name, code=0):
        self.run_here("openssl", "verify", "-x509_strict", "-purpose", "sslserver", "-CAfile", "tls/ca.pem",
                      f"tls/{name}.pem", code=code)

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

    def test_mistakes_change_no_file(self):
        self.assertIn("--cluster", self.cert("ca", code=2)["text"])
        self.assertIn("cert ca", self.cert("client", "a", code=2)["text"])
        self.cert("ca", "--cluster", "demo")
        self.cert("client", "a")
        folder = pathlib.Path(self.directory, "tls")
        before = {file: file.read_bytes() for file in folder.iterdir()}
        for words, code in (("ca", 5), ("client ca --new-key", 5), ("node a --host h", 5), ("client ../b", 2), ("node n1", 2),
                            ("node n1 --host h:1", 2), ("client b --valid 0s", 2), ("ca --rotate --retire", 2)):
            self.cert(*words.split(), code=code)
        self.assertEqual({file: file.read_bytes() for file in folder.iterdir()}, before)

    def test_a_certificate_with_two_lockstep_names_has_none(self):
        for second, kind in (("spiffe://demo/a", "client"), ("lockstep://demo/node/n1", "nobody")):
            self.run_here(*"openssl req -x509 -newkey ed25519 -nodes -keyout a.key -out a.pem -subj /CN=a -addext".split(),
                          f"subjectAltName=URI:lockstep://demo/client/a,URI:{second}")
            self.assertEqual(self.cert("show", "a.pem")["certificates"][0]["kind"], kind)

    def test_a_node_reloads_on_sighup_and_refuses_a_half_replaced_pair(self):
        cluster = self.cluster(nodes=1, tls=True).start()
        node = cluster["n1"]

        def logs(words):
            until(lambda: words in node.output.read_text(), settings.patience(20), words)
        logs("started:")
        node.popen.send_signal(signal.SIGHUP)
        logs("rights reloaded: clients=1")
        cluster.authority.node("n2").key.rename(cluster.authority.folder / "n1.key")
        logs("the previous ones stay in force: the key")
        cluster.stop()


if __name__ == "__main__":
    main()
