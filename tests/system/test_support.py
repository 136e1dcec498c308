# SPDX-License-Identifier: Apache-2.0
"""`support bundle`: what is in the file, and what never is."""

import json
import pathlib
import subprocess
import time

from harness import process, settings
from harness.case import Case, main, say
from harness.waiting import until
from test_machine import start_faulty

FILES = ["log.txt", "settings.txt", "system.txt", "status.json", "metrics.txt"]


class Bundle(Case):
    def lockstep(self, node, *words, identity=None):
        return process.run(
            [settings.PROGRAM, *words, "--to", node.client_endpoint, "--timeout", "2m"],
            settings.timeout(120),
            identity and identity.environment(),
            self.directory,
        )

    def bundle(self, node, *words, **options):
        """Returns the command's output, and the archive's texts by NODE/FILE."""
        code, out, err = self.lockstep(node, "support", "bundle", *words, **options)
        self.assertEqual(code, 0, err)
        [archive] = pathlib.Path(self.directory).glob("*.tar")
        self.assertEqual(archive.stat().st_mode & 0o777, 0o600)
        subprocess.run(["tar", "xf", archive], cwd=self.directory, check=True)
        archive.unlink()
        return out, {
            f"{file.parent.name}/{file.name}": file.read_text() for file in archive.with_suffix("").glob("*/*")
        }

    def test_an_operator_gets_the_files_of_every_node_that_runs(self):
        cluster = self.cluster(tls=True)
        operator, other = (
            cluster.grant("ops", ["operate"]),
            cluster.grant("other", ["monitor", "read", "write", "backup"]),
        )
        cluster.start().settled()
        n1, n2, n3 = cluster.nodes
        n3.kill()
        self.assertEqual(self.lockstep(n2, "support", "bundle", identity=other)[0], 5)
        began = time.monotonic()
        out, files = self.bundle(n2, identity=operator)
        say(out)
        self.assertRegex(out, "n3 +NO ANSWER: .*Connection refused")
        self.assertLessEqual(max(map(len, out.splitlines())), 80)
        self.assertCountEqual(
            files, [f"{node}/{file}" for node in ("n1", "n2") for file in FILES] + ["n3/no-answer.txt"]
        )
        self.assertEqual(json.loads(files["n1/status.json"])["node"], "n1")
        for file, text in [
            ("log.txt", "n1 server: started"),
            ("settings.txt", "access.ops +operate"),
            ("system.txt", "(?s)kernel +Linux.* /proc proc "),
            ("metrics.txt", "lockstep_is_leader"),
        ]:
            self.assertRegex(files[f"n1/{file}"], text)
        self.assertNotIn((cluster.directory / "tls/n1.key").read_text().splitlines()[1], str(files))

        code, _, err = self.lockstep(n2, "support", "bundle", "--file", "lockstep.toml", identity=operator)
        self.assertEqual((code, "File exists" in err), (1, True), err)
        self.assertGreater(time.monotonic() - began, 0.9, "a node answers only once a second")
        for audit in (n1.data / "audit.log", n2.data / "audit.log"):
            until(
                lambda: audit.exists() and "Admin/Support" in audit.read_text(), settings.timeout(30), "an audit line"
            )

    def test_a_command_stays_out_even_if_the_machine_quotes_it(self):
        cluster = start_faulty(self.cluster(nodes=2, machine="./faulty.so", sections={"runner": {"on_fault": "stop"}}))
        leader = cluster.settled()
        leader.write(b"CANARY")
        quoting = process.start(
            [
                settings.PROGRAM,
                "propose",
                'quote CANARY"CANARY; CANARY\\',
                "--to",
                leader.client_endpoint,
                "--timeout",
                "2m",
            ],
            cluster.directory / "propose.out",
        )
        self.addCleanup(process.end, quoting)
        until(
            lambda: (
                all("saying: quote CANARY" in node.output.read_text() for node in cluster.nodes)
                and "machine_halted" in self.lockstep(leader, "status", "-o", "json")[1]
            ),
            settings.timeout(60),
            "the machines are halted",
        )
        until(lambda: "machine: quote CANARY" in leader.output.read_text(), settings.timeout(30), leader.tail)
        self.assertIn("printed quote CANARY", leader.output.read_text())
        out, files = self.bundle(leader, "-o", "json")
        self.assertEqual([node["files"] for node in json.loads(out)["nodes"]], [FILES, FILES])
        self.assertEqual([name for name, text in files.items() if "NARY" in text], [])
        self.assertIn("reported a fault with code 1, saying: ***", files["n1/log.txt"])
        self.assertIn("reported a fault with code 1 (the log lines have the details)", files["n1/status.json"])
        for path in ("/status.json", "/readyz"):  # strangers may ask for these
            self.assertNotIn("NARY", leader.get(path)[1])


if __name__ == "__main__":
    main()
