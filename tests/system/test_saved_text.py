# SPDX-License-Identifier: Apache-2.0
"""Every text that users save or type, in the forms of harness/saved.py. cli/README.md lists these texts, and the
extensions test their own. Also the reverse: text that lockstep prints for users to copy."""

import json
import os
import pathlib
import re
import shlex
import shutil

from harness import ports, process, saved, settings
from harness.case import Case, main
from harness.clients import SECONDS, start_drivers
from harness.waiting import until

DEAD = "127.0.0.1:1"


class TextCase(Case):
    def file(self, name):
        return pathlib.Path(self.directory, name)

    def lockstep(self, *words, code=0, stdin=b"", **environment):
        """Return the output, or the errors of a command that must fail."""
        command = [settings.PROGRAM, *words]
        found, out, errors = process.run(command, settings.timeout(60), environment, self.directory, stdin=stdin)
        self.assertEqual(found, code, out + errors)
        return errors if code else out

    def each_form(self, sample, read):
        """read(bytes) must return the same for every form. Returns that result."""
        expected = read(saved.clean(sample))
        for name, content in saved.forms(sample).items():
            with self.subTest(name):
                self.assertEqual(read(content), expected)
        return expected


class Streams(TextCase):
    def setUp(self):
        super().setUp()
        self.endpoint = self.cluster(nodes=1).start().settled().client_endpoint

    def ask(self, *words, **options):
        return self.lockstep(*words, "--to", self.endpoint, "--timeout", f"{SECONDS}s", **options)

    def value(self, key):
        return json.loads(self.ask("query", "get", key, "-o", "json"))

    def test_lines_of_commands(self):
        def read(content):
            return self.ask("propose", "-", stdin=content).split(), self.ask("query", "list values")

        sample = "put a é\tb; delete from list\nput b 2\n"
        self.assertEqual(self.each_form(sample, read), (["ok", "ok"], 'a "é\\tb; delete from list"\nb 2\n'))

    def test_a_whole_command_and_a_query(self):
        def read(content):
            self.ask("propose", "--whole", "-", stdin=content)
            return self.value("a")["reply"]

        for content in b"put a 1\n2\n", b"\xef\xbb\xbfput a 1\r\n2\r\n", b"put a 1\n2":
            self.assertEqual(read(content), "1\n2")
        for content in b"get a\n", b"\xef\xbb\xbfget a\r\n", b"get a", b"\n \t\nget a\n\n":
            self.assertEqual(self.ask("query", "-", stdin=content), "1\n2\n")

    def test_a_reply_has_the_line_number_of_its_command(self):
        lines = b"\nincr n 1\n\n\nincr n 1\n"
        self.assertEqual(self.ask("propose", "-", stdin=lines), "\n1\n\n\n2\n")
        answers = self.ask("propose", "-", "-o", "json", stdin=lines).splitlines()
        self.assertEqual([json.loads(answer)["line"] for answer in answers], [2, 5])

    def test_sending_stops_before_a_line_that_is_not_text(self):
        errors = self.ask("propose", "-", stdin=b"put a 1\nput a caf\xe9\nput a 3\n", code=2)
        self.assertRegex(errors, "line 2 is not UTF-8\n.*--binary.*\n1 of 1 lines applied")
        self.assertIn("line 1 is in UTF-16", self.ask("query", "-", stdin="get a".encode("utf-16"), code=2))
        self.assertEqual(self.value("a")["reply"], "1")

    def test_binary_input_arrives_unchanged(self):
        self.ask("propose", "--binary", "-", stdin=b"put a \xff\0\r\nput \xff 1\n")
        self.ask("propose", "--binary", "--whole", "-", stdin=b"put b \xff\r\n\0")
        self.assertEqual([self.value(key)["reply_base64"] for key in "ab"], ["/wAN", "/w0KAA=="])
        self.assertEqual(self.ask("query", "--binary", "-", stdin=b"get \xff"), "1\n")

    def test_flags_that_would_have_no_effect_are_rejected(self):
        for words in "propose --whole a", "propose --lines a", "query --binary a", "propose --whole --lines -":
            self.ask(*words.split(), code=2)

    def test_a_redirected_file_is_never_ignored_in_favour_of_a_default(self):
        def run(script):
            command = ["sh", "-c", script, settings.PROGRAM, settings.BUILD / "kv.so"]
            environment = {"LOCKSTEP_ENDPOINTS": self.endpoint}
            return process.run(command, settings.timeout(60), environment, self.directory)

        self.file("input").write_text("a\nb\n")
        self.file("empty").touch()
        commands = ["call Fill", "ask order/1 place", "show order/1 total", "config check"]
        for words in *commands, 'machine test "$1"', "machine replay":
            code, _, errors = run(f'"$0" {words} <input')
            self.assertEqual((code, "would be ignored" in errors), (2, True), errors)

        for script in (
            '"$0" call Fill <empty',
            '"$0" call <input',
            '"$0" call Fill {} <input',
            'cat input | "$0" call Fill',
            'while read -r line; do "$0" call Fill; done <input',
        ):
            self.assertNotIn("would be ignored", run(script)[2])

    def test_lists_of_endpoints(self):
        """Only the last endpoint works, as after a failover."""
        self.ask("propose", "put a 1")
        lists = [form.decode() for form in saved.forms(f"{DEAD},\n{DEAD}\n·{DEAD},·{self.endpoint}\n").values()]

        for listed in lists:
            self.assertEqual(self.lockstep("query", "get a", "--timeout", "1h", LOCKSTEP_ENDPOINTS=listed), "1\n")
        for driver in start_drivers(self.addCleanup, languages=("python", "node")):
            for listed in lists:
                client = driver.new("client")
                driver.start("open", name=client.name, endpoints=listed, timeout=SECONDS).result(SECONDS)
                self.assertEqual(client.propose(command="get a")["reply"], "1")


class Files(TextCase):
    def test_the_configuration(self):
        def read(content):
            self.file("lockstep.toml").write_bytes(content)
            return re.sub(r"line \d+", "", self.lockstep("config", "check", "--show"))

        sample = (
            'cluster·=·"shop"\nmachine = "kv"\n[node.n1]\n·client = "127.0.0.1:1"\npeer = "127.0.0.1:2"\ndata = "n1"\n'
        )
        self.assertIn("shop", self.each_form(sample, read))

    def test_certificates_keys_and_revocation_lists(self):
        cluster = self.cluster(nodes=1, tls=True)
        endpoint = cluster.start().settled().client_endpoint
        shutil.copytree(self.file("tls"), self.file("copy"))
        self.lockstep("cert", "revoke", "n1", "--dir", "copy")

        def forms(name):
            """A comment comes first, as in the files of `openssl x509 -text`."""
            body, blocks = "comment:·text\n", re.findall(r"(?s)-----BEGIN.*?-----END.*?\n", self.file(name).read_text())
            for form, content in saved.forms(
                "".join(body + block.replace("\n", "↵")[:-1] + "\n" for block in blocks)
            ).items():
                line_end = b"\r\n" if b"\r" in content else b"\n"
                yield form, content.replace("↵".encode(), line_end)

        flags = {"ca": "tls/ca.pem", "certificate": "tls/admin.pem", "key": "tls/admin.key", "crl": "copy/ca.crl"}
        files = {flag: dict(forms(name)) for flag, name in flags.items()}
        for form in files["ca"]:
            for flag in flags:
                self.file(flag).write_bytes(files[flag][form])
            self.file("key").chmod(0o600)

            words = f"query count --to {endpoint} --timeout 1h --ca ca --certificate certificate --key key".split()
            with self.subTest(form):
                self.assertEqual(self.lockstep(*words), "0\n")
                self.assertIn("revoked", self.lockstep(*words, "--crl", "crl", code=4))

    def test_scripts(self):
        def read(content):
            self.file("script").write_bytes(content)
            self.lockstep("machine", "test", "kv", "script", "--rounds", "1", "--length", "5")
            records = map(json.loads, self.lockstep("machine", "run", "kv", "script", "-o", "json").splitlines())
            return [(record["kind"], record.get("reply"), record.get("holds")) for record in records]

        sample = "# text\n·put a 1\n@ada·?·get a·\n=·1\n!·.limits·quota=9000\n+·1s\n?·%·67 65 74·20 61\n=1\n?·.list·a\n"
        self.assertEqual(self.each_form(sample, read).count(("expectation", None, True)), 2)

        for expectation in "=\t2", "=2":
            self.lockstep("machine", "run", "kv", stdin=f"put a 1\n? get a\n{expectation}".encode(), code=1)
        for verb in "run", "test":
            self.assertIn(
                "line 2 is longer", self.lockstep("machine", verb, "kv", "-", stdin=b"\n" + b"x" * (3 << 20), code=2)
            )

    def test_the_lines_of_the_simulator(self):
        def read(content):
            self.file("lines").write_bytes(content)
            command = [
                settings.BUILD / "kit/sim/lockstep-sim",
                "--machine",
                settings.BUILD / "kv.so",
                "--commands",
                "lines",
            ]
            code, out, errors = process.run([*command, "--seed", "1"], settings.timeout(60), directory=self.directory)
            self.assertEqual(code, 0, out + errors)
            return re.search(r"hash \w+", out)[0]

        sample = "put a 1\n%·69 6e 63 72·20 61 20 31\n"
        self.assertEqual(read(saved.at_worst(sample)), read(saved.clean(sample)))

    def test_sources_of_a_service(self):
        self.lockstep("machine", "new", "shop", "--service")
        self.file("api/shop/v1").mkdir(parents=True)
        for name, sample in {
            "api/shop/v1/item.proto": 'syntax = "proto3"; package·shop.v1; message Item {}\n',
            "api/shop/v1/cart.proto": 'syntax = "proto3";\n/*\npackage old;\n*/\n·package·shop.v1;\n'
            "·import·'shop/v1/item.proto';\nmessage Cart { Item item = 1; }\n",
            "cart.c": '#include·"shop/v1/cart.pb-c.h"\n#include "shop.c"\n',
        }.items():
            self.file(name).write_bytes(saved.at_worst(sample))
        self.lockstep(
            *"machine build cart.c api/shop/v1/cart.proto api/shop/v1/item.proto shop.proto --flags=-O0".split()
        )


class Output(TextCase):
    def test_local_writes_any_path_into_its_configuration(self):
        plugin = shutil.copy(
            settings.BUILD / "kv.so", self.file('a "b" \\ é\n\x1b\x7f\x85\xa0\u200c\u3000\ufeff“😀.so')
        )
        words = ["local", "--nodes", "1", "--port", ports.free_base(), "--dir", self.file("data"), "--machine"]
        self.file("empty.so").touch()
        self.lockstep(*words, self.file("empty.so"), code=2)  # leaves no file that a second attempt would contradict

        local = process.start([settings.PROGRAM, *words, plugin], self.file("local.out"))
        self.addCleanup(process.end, local)
        until(lambda: "writable" in self.file("local.out").read_text(), settings.timeout(30), "writable")
        local.terminate()
        self.assertEqual(local.wait(settings.timeout(20)), 0)

        shutil.rmtree(self.file("data"))
        plugin = shutil.copy(plugin, self.file(os.fsdecode(b"caf\xe9.so")))
        self.assertIn("not UTF-8", self.lockstep(*words, plugin, code=2))

    def test_a_suggested_command_has_its_path_as_one_word(self):
        self.lockstep("cert", "ca", "--cluster", "shop")
        self.lockstep("cert", "client", "ops")
        key = shutil.copy(self.file("tls/ops.key"), self.file("Bob's $key"))
        key.chmod(0o644)

        errors = self.lockstep("status", "--ca", "tls/ca.pem", "--certificate", "tls/ops.pem", "--key", key, code=2)
        self.assertEqual(shlex.split(errors.partition("run: ")[2]), ["chmod", "600", str(key)])


if __name__ == "__main__":
    main()
