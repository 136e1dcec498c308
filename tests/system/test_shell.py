# SPDX-License-Identifier: Apache-2.0
"""What a person meets in a terminal: the manual pages, the Tab key in three real shells, and tables in 80 columns."""

import json
import os
import pathlib
import pty
import re
import select
import shutil
import socket
import subprocess

from harness import process, settings
from harness.case import Case, main
from harness.waiting import until

SCRIPTS = settings.SOURCE / "cli/completion"


class Terminal(Case):
    def require(self, program, package):
        if not shutil.which(program):
            self.skipTest(f"this test needs {program}: install the package {package}")

    def output(self, *command, stdin="", **environment):
        code, out, err = process.run(command, settings.timeout(60), environment, self.directory, stdin=stdin.encode())
        self.assertEqual((code, err), (0, ""), command)
        return out

    def lockstep(self, *words, **options):
        return self.output(settings.PROGRAM, *words, **options)


class Manual(Terminal):
    def page(self, name):
        self.require("man", "man-db")
        return self.output(
            "man",
            "--warnings=w",
            "-l",
            "-",
            stdin=self.lockstep("help", "--man", name),
            MANWIDTH="80",
            LC_ALL="C.UTF-8",
        )

    def test_the_program_s_page_has_every_command_flag_and_problem(self):
        page = " ".join(self.page("lockstep").split())
        for command in map(json.loads, self.lockstep("help", "-o", "json").splitlines()):
            if command["name"] in ("shard relay", "complete"):  # only other programs run them
                self.assertNotIn(command["text"], page)
                continue
            command["words"] = command["words"] or ""
            self.assertIn(" ".join("lockstep {name} {words} {text}".format(**command).split()), page)
            for flag in command["flags"]:
                self.assertIn(f"--{flag['name']} ", page)
        for code in map(json.loads, self.lockstep("explain", "-o", "json").splitlines()):
            for text in ("{code} {meaning}", "{by_itself} What to do: {to_do}"):
                self.assertIn(text.format(**code), page)

    def test_the_help_for_kv_has_every_command_of_kv_and_is_in_the_page(self):
        text = self.lockstep("help", "kv")
        verbs = re.findall(r'\{"(\w+)", kv_', (settings.SOURCE / "statemachine/machines/kv.c").read_text())
        self.assertCountEqual(re.findall(r"(?m)^  (\w+) [K[]", text), verbs)
        self.assertLessEqual(max(map(len, text.splitlines())), 80, text)
        self.assertIn("create KEY VALUE", self.page("lockstep"))

    def test_the_file_s_page_has_defaults_ranges_and_an_example_that_works(self):
        page = self.page("lockstep.toml")
        self.assertRegex(page, r'(?s)\[limits\].*ring = "64MiB".*Values: 8MiB to 256GiB.*\[storage\]')
        pathlib.Path(self.directory, "lockstep.toml").write_text(re.search(r"(?s)EXAMPLE(.*)SEE ALSO", page)[1])
        for setting in json.loads(self.lockstep("config", "check", "--show", "-o", "json"))["settings"]:
            self.assertRegex(page, rf"\n {{7}}{setting['key'].split('.')[-1]}\b")

    def test_the_documents_name_only_real_settings_and_their_real_defaults(self):
        defaults = {}
        for table, keys in re.findall(r"(?m)^\[(\w+)\]\n((?:  .*\n)+)", self.lockstep("help", "settings")):
            defaults |= {f"{table}.{key}": value for key, value in re.findall(r'(?m)^  (\w+)(?: = "?([^"\n]*))?', keys)}
        self.assertEqual(defaults["limits.ring"], "64MiB")
        texts = [
            path.read_text()
            for pattern in (
                "README.md",
                "docs/*.md",
                "docs/tutorial/*.md",
                "*/README.md",
                "server/*/README.md",
                "tools/*/README.md",
                "extensions/*/docs/*.md",
            )
            for path in settings.SOURCE.glob(pattern)
        ] + [self.lockstep("explain", "-o", "json")]
        mention = (
            r"(?<![\w/.])((?:raft|limits|storage|transport|runner|tls)\.(?!yaml)[a-z_]{3,})\b`?(?:\s+\((\d[^)]*)\))?"
        )
        for key, value in re.findall(mention, "\n".join(texts)):
            self.assertIn(key, defaults)
            if value:
                self.assertEqual(re.sub(r"[\s,]", "", value).replace("min", "m"), defaults[key], key)


class Completion(Terminal):
    def offers(self, line):
        return self.lockstep("complete", "--", *line.split(" ")).split()

    def test_each_kind_of_word_is_offered(self):
        to = self.cluster(nodes=1).start().settled().client_endpoint
        for line, wanted in [
            ("me", "member"),
            ("explain disk_spa", "disk_space"),
            ("member re", "remove replace"),
            ("help state ", "list quota limits"),
            ("help k", "kv"),
            ("status --t", "--to --timeout"),
            ("status -o ", "json table"),
            ("serve --limits.r", "--limits.ring"),
            ("serve --node ", "n1"),
            ("serve --config ", ""),
            ("inspect ", ""),
            ("no such thing ", ""),
            ("member remove --to 127.0.0.1:1 ", ""),
            ("serve --config absent --node ", ""),
            (f"member remove --to={to} ", "n1"),
        ]:
            # On a busy host the program offers nothing rather than keep a person waiting.
            until(
                lambda: self.offers(line) == wanted.split(),
                settings.timeout(30),
                lambda: f"{line}: {self.offers(line)}",
            )
        self.assertEqual(json.loads(self.lockstep("complete", "-o", "json", "me")), {"word": "member"})

    def test_neither_a_silent_node_nor_a_blocking_file_makes_it_hang(self):
        with socket.create_server(("127.0.0.1", 0)) as silent:
            self.assertEqual(self.offers(f"member remove --to 127.0.0.1:{silent.getsockname()[1]} "), [])
        os.mkfifo(f"{self.directory}/lockstep.toml")
        self.assertEqual(self.offers("serve --node "), [])

    def type_into(self, shell, setup):
        """Type a line with tabs, then let the shell echo the completed line."""
        self.require(shell[0], shell[0])
        ours, theirs = pty.openpty()
        self.addCleanup(os.close, ours)
        environment = {"HOME": self.directory, "TERM": "xterm", "PATH": f"{settings.PROGRAM.parent}:/usr/bin:/bin"}
        child = subprocess.Popen(
            process.dies_with_us(["setsid", "--ctty", *shell]),
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            cwd=self.directory,
            env=environment,
        )
        self.addCleanup(process.end, child)
        os.close(theirs)
        screen = bytearray()

        def shows(text):
            while select.select([ours], [], [], 0)[0]:
                screen.extend(os.read(ours, 4096))
            return text in screen

        os.write(ours, f"{setup}\rlockstep mem\tprom\t--to a:1 --time\t1s --ca some\t\x01printf %s, \r".encode())
        until(
            lambda: shows(b"lockstep,member,promote,--to,a:1,--timeout,1s,--ca,some.pem,"),
            settings.timeout(30),
            lambda: f"{shell}: {screen}",
        )

    def test_the_tab_key_completes_commands_flags_and_files(self):
        home = pathlib.Path(self.directory)
        (home / "some.pem").touch()
        (home / "_lockstep").symlink_to(SCRIPTS / "lockstep.zsh")
        (home / ".local/share/fish/generated_completions").mkdir(parents=True)  # or fish reads all manual pages
        self.type_into(["bash", "--norc"], f". '{SCRIPTS}/lockstep.bash'")
        self.type_into(["zsh", "-f"], "bindkey -e; fpath=(~ $fpath); autoload compinit; compinit -u -D")
        self.type_into(["fish"], f"source '{SCRIPTS}/lockstep.fish'")


class Tables(Terminal):
    def fits(self, *words):
        lines = self.lockstep(*words).splitlines()
        self.assertGreater(len(lines), 1, words)
        self.assertEqual([line for line in lines if len(line) > 80], [], words)

    def test_every_table_fits_into_80_columns(self):
        cluster = self.cluster(nodes=1, sections={"storage": {"snapshot_after": "4KiB"}}).start()
        node = cluster.settled()
        to = ("--to", node.client_endpoint, "--timeout", "2m")
        # A machine that is still starting takes no snapshot of the entries that wait for it.
        until(
            lambda: node.write(b"put a " + 5000 * b"x") and node.metric("snapshot_index") > 0,
            settings.timeout(30),
            "a snapshot",
        )
        self.fits("machine", "versions", *to)
        self.fits("config", "check", "--show")
        self.fits("config", "check")
        self.fits("bench", "--warmup", "0s", "--duration", "100ms", "--inflight", "1", *to)
        node.write(b"put b 1")
        node.kill()
        for line in (
            "inspect n1 --from 1",
            "inspect n1",
            "backup create n1 --to copy",
            "cert ca",
            "cert node n1",
            "cert client ops",
            "cert show tls/n1.pem",
            "cert revoke ops",
        ):
            self.fits(*line.split())


if __name__ == "__main__":
    main()
