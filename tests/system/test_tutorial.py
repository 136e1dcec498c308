# SPDX-License-Identifier: Apache-2.0
"""Follows docs/tutorial/, change-feed.md and tables.md as a reader would: edits the files, and runs the commands.

The paragraph before a block of code names its file last, and says what to do with it:
    "Replace", "Save"    the block is the whole file
    "Append"             it goes to the end
    "above `NAME`"       it goes before the line that defines NAME
A diff has one hunk for each paragraph of its block. A paragraph with "Ctrl-C" stops all that runs in other terminals.
The test has a network of its own, so the commands keep their ports. Each host of the last page is a further namespace,
which has only the distribution's libstdc++.

The page of another language has sections with the tutorial's headings. Such a section replaces the C++ in the
tutorial's section, and follows that section if it has no C++.

The tutorial's short form, which CI runs, follows every page but omits the random searches.
"""

import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import urllib.request

from harness import network, process, rust, settings, stock_host, users
from harness.case import Case, main, say
from harness.waiting import until

EXAMPLES = settings.SOURCE / "examples"
HOSTS = ("n1", "n2", "n3")
SHOWN_NETWORK = "10.0.0."
LOCAL_PORTS = (7401, 7402, 7403)

BLOCK_OR_PARAGRAPH = re.compile(r"^```(\w+)\n(.*?)^```\n|^(\S.*?)\n$", re.MULTILINE | re.DOTALL)
PROMPT = r"(?:\[(n\d)\])?\$ "
STEP = re.compile(rf"^{PROMPT}(.*?)(    # in a .*)?\n((?:(?!(?:\[n\d\])?\$ ).*\n)*)", re.MULTILINE)
VARYING = re.compile(
    r"\d{4}-[\d-]+T[\d:.]+Z|\d+-\d{13}-\d+|\b[0-9a-f]{12}(?:[0-9a-f]{4})?\b"  # times, ids and hashes
    r"|(?:seed|pid|position) \d+|\d+ commands|[\d,.]+ (?:m?s|[KMGT]i?B|B)\b|\d+\.\d+\.\d+(?:-dev)?(?=[ .]\D)"
    r"|\* +(?=n\d)|\bn\d(?= has led|, so nothing)|\bleader\b|\bfollower\b"
)
# These commands only read, and their output needs a moment to become true.
EVENTUAL = re.compile(r"^lockstep (status|backup verify)|/metrics")
# These commands search for bugs with a new seed, which takes long and changes nothing.
SEARCH = re.compile(r"make test|lockstep machine test (?!.*--seed)")
FAILURE = re.compile(r"^(FAILED|lockstep: )", re.MULTILINE)


def matches(shown, output):
    """In the text, `...` stands for any output."""
    shown, output = (" ".join(VARYING.sub("", text).split()) for text in (shown, output))
    pattern = ".*".join(re.escape(part.strip()) for part in shown.split("..."))
    return re.fullmatch(pattern, output) is not None


def sections(text):
    """The text below each heading."""
    parts = re.split(r"(?m)^#+ (.*)\n", text)
    return dict(zip(parts[1::2], parts[2::2]))


def without_header(text):
    """An example's file begins with comments that the pages do not show."""
    return re.sub(r"\A((//|#) .*\n\n?)+", "", text)


class Reader(Case):
    tree = settings.SOURCE  # has the pages

    def setUp(self):
        super().setUp()
        self.project = pathlib.Path(self.directory, "project")
        self.project.mkdir()
        self.environment = {
            "PATH": f"{self.directory}:{settings.BUILD}:{os.environ['PATH']}",
            "no_proxy": "*",
            "LOCKSTEP_RAFT_ELECTION_TIMEOUT": f"{settings.timeout(1)}s",
        }
        self.node_environment = dict(self.environment)

        self.network = None
        self.terminals = []  # the processes that keep running
        self.pids = {}  # of the local cluster's nodes

    def follow(self, page):
        self.follow_text(page.read_text().replace(SHOWN_NETWORK, network.PREFIX))

    def follow_text(self, text):
        instruction = ""

        for language, code, paragraph in BLOCK_OR_PARAGRAPH.findall(text):
            if paragraph:
                instruction = " ".join(paragraph.split())
                if "Ctrl-C" in paragraph:
                    self.stop_terminals()
            elif language == "console":
                for step in STEP.findall(code.replace("\\\n", "")):
                    self.run_step(*step)
            elif language == "sh":
                self.assertRegex(code, r"\Asudo apt install .*\n\Z")
            else:
                self.use_code(instruction, language, code)

    def use_code(self, instruction, language, code):
        file = self.project / re.findall(r"`(\w+\.(?:cpp|rs|go|proto|txt|py|toml|yml))`", instruction)[-1]

        if language == "diff":
            text = self.patched(file.read_text(), code)
        elif above := re.search(r"above `([^`]+)`", instruction):
            text = file.read_text()
            start = text.rindex("\n", 0, text.index(above[1])) + 1
            text = f"{text[:start]}{code}\n{text[start:]}"
        elif "Append" in instruction:
            text = file.read_text() + ("" if language == "text" else "\n") + code
        else:
            self.assertRegex(instruction, "Replace|Save")
            text = code

        file.write_text(text)

    def patched(self, text, diff):
        for hunk in diff.split("\n\n"):
            lines = hunk.splitlines()
            old = "".join(f"{line[1:]}\n" for line in lines if line[0] != "+")
            new = "".join(f"{line[1:]}\n" for line in lines if line[0] != "-")
            self.assertEqual(text.count(old), 1, old)
            text = text.replace(old, new)
        return text

    def place(self, host):
        """The arguments of process.run() for a command on this host, or in the project's directory."""
        if not host:
            return {"environment": self.environment, "directory": self.project}

        home = pathlib.Path(self.directory, host)
        return {"environment": self.node_environment, "directory": home, "prefix": self.host_prefix(host)}

    def host_prefix(self, host):
        return [*self.network.prefix(host), *stock_host.prefix()]

    def run_step(self, host, command, comment, shown):
        say(f"{host}$ {command}")

        if command.startswith("export "):
            self.environment.update(word.split("=") for word in command.split()[1:])
        elif command.startswith("kill -9 "):
            os.kill(self.pids["n1"], signal.SIGKILL)
        elif comment or command.startswith("lockstep serve"):
            self.start_terminal(host, command, shown)
        else:
            self.run_command(host, command, shown)

    def run_command(self, host, command, shown):
        def attempt():
            nonlocal output
            words = ["bash", "-o", "pipefail", "-c", f"exec 2>&1; {command}"]
            code, output, _ = process.run(words, settings.timeout(120), **self.place(host))

            # A command that takes over a second reports its progress.
            output = re.sub(r"(?m)^([\d.]+ m?s|lockstep: [\w ]+: still trying): .*\n", "", output)
            return matches(shown, output) and (code != 0) == bool(FAILURE.search(shown))

        # Unlike the other clients, curl does not retry.
        for port in re.findall(r"localhost:(\d+)", command):
            self.wait_until_ready(port)

        output = ""
        if EVENTUAL.search(command):
            until(attempt, settings.timeout(30), lambda: f"{shown}\n{output}", pause=0.5)
        else:
            self.assertTrue(attempt(), f"the page shows\n{shown}\nbut the output is\n{output}")
        say(output.rstrip())
        return output

    def wait_until_ready(self, port):
        probe = ["curl", "-fs", f"127.0.0.1:{port}/readyz"]
        until(lambda: process.run(probe)[0] == 0, settings.timeout(30), f"port {port} is ready", pause=0.2)

    def start_terminal(self, host, command, shown):
        output = pathlib.Path(self.directory, "terminal.out")
        output.unlink(missing_ok=True)
        started = process.start(shlex.split(command), output, **self.place(host))
        self.addCleanup(process.end, started)
        self.terminals.append(started)

        def has_started():
            text = output.read_text()
            is_complete = "Ctrl-C" in text if command.startswith("lockstep local") else text != ""
            return is_complete and matches(shown or "...", text) and text

        text = until(has_started, settings.timeout(30), lambda: f"{shown}\n{output.read_text()}")
        self.pids.update((name, int(pid)) for name, pid in re.findall(r"(n\d) .* pid (\d+)", text))
        say(text.rstrip())

    def stop_terminals(self):
        while self.terminals:
            terminal = self.terminals.pop()
            terminal.send_signal(signal.SIGINT)
            self.assertEqual(terminal.wait(settings.timeout(30)), 0, terminal.args)


class TutorialReader(Reader):
    def run_command(self, host, command, shown):
        if settings.FULL or not SEARCH.match(command):
            super().run_command(host, command, shown)

    def add_hosts(self):
        """Each host gets an address and a home directory. A script stands in for ssh, which only copies files."""
        self.network = network.Network(HOSTS)
        self.addCleanup(self.network.close)
        for host in HOSTS:
            pathlib.Path(self.directory, host).mkdir()

        ssh = pathlib.Path(self.directory, "ssh")
        ssh.write_text(f'#!/bin/sh\ncd "{self.directory}/n${{1##*.}}" && shift && exec "$@"\n')
        ssh.chmod(0o755)

    def follow_pages(self, pattern="*.md"):
        self.add_hosts()
        for page in sorted(self.tree.glob(f"docs/tutorial/{pattern}")):
            self.restart_hang_timer()  # the pages compile for minutes in all, which is no hang
            self.follow(page)


class Tutorial(TutorialReader):
    sources = [EXAMPLES / "shop/shop.cpp"]

    def check_permissions(self):
        """The last page says what `ops` and `shipper` may do, without showing it."""
        self.run_command("", "lockstep machine upgrade shop-1.so", "... starts on n1, n2, n3 ...")

        curl = "curl -s --cacert tls/ca.pem --cert tls/app.pem --key tls/app.key"
        pay = f"https://{self.network.address('n1')}:7401/shop.v1.Shop/Pay"
        self.run_command("", f"{curl} {pay} -d {shlex.quote(json.dumps({'id': 'o1'}))}", "...PAID...")

        shipper = "--certificate tls/shipper.pem --key tls/shipper.key"
        self.run_command("", f"lockstep work shipping --count 1 --exec cat {shipper}", "... o1 -> o1")

    def test_the_pages_build_the_example_and_restore_it_on_three_hosts(self):
        self.follow_pages()
        self.check_permissions()
        self.stop_terminals()

        self.maxDiff = None
        shared = [file for file in EXAMPLES.glob("shop/*") if file.suffix in (".proto", ".txt", ".py", ".toml")]
        for file in shared + self.sources:
            written = (self.project / file.name).read_text().replace(network.PREFIX, SHOWN_NETWORK)
            self.assertEqual(without_header(file.read_text()), written, file.name)

        self.run_command("", "lockstep machine test shop.so shop.txt --simulate 2", "...")


class Translation:
    """Turns Tutorial into the test of another language, whose page is `guide`."""

    def setUp(self):
        super().setUp()
        self.translated = sections((self.tree / self.guide).read_text())
        self.pending = ""  # the section of the guide that has not been followed yet

    def follow_text(self, text):
        for heading, section in sections(text).items():
            self.pending = self.translated.get(heading, "")
            if self.pending or "```cpp" in section:
                link = os.path.relpath(self.guide, "docs/tutorial")
                self.assertIn(f"({link}#{heading.lower().replace(' ', '-')})", section)

            super().follow_text(section)
            self.follow_pending()

    def follow_pending(self):
        section, self.pending = self.pending, ""
        super().follow_text(section)

    def use_code(self, instruction, language, code):
        if "`shop.cpp`" in instruction:
            self.follow_pending()
        else:
            super().use_code(instruction, language, code)

    def run_step(self, host, command, comment, shown):
        if "--cpp" in command:
            self.follow_pending()
        else:
            super().run_step(host, command, comment, shown.replace("shop.cpp shop.proto --out shop.so", "..."))


class TutorialInRust(Translation, Tutorial):
    guide = "docs/rust.md"
    sources = list(EXAMPLES.glob("shop/rust/*.rs"))

    def setUp(self):
        super().setUp()
        self.environment.update(self.enterContext(rust.with_prost()))
        self.environment["PATH"] = f"{self.directory}:{rust.PATH}"

    def run_command(self, host, command, shown):
        super().run_command(host, command, shown)
        if command == "cargo test":
            super().run_command(host, rust.CLIPPY, "")


class Tables(Reader):
    def use_code(self, instruction, language, code):
        """tests/links.py compares the code with the example."""

    def edit(self, old, new):
        source = self.project / "users.cpp"
        self.assertEqual(source.read_text().count(old), 1, old)
        source.write_text(source.read_text().replace(old, new))

    def check_pages(self):
        self.run_command("", """lockstep call PutUser '{"id":"ada","email":"a@","team":"db","age":36}'""", "...")
        self.run_command("", """lockstep call PutUser '{"id":"bob","email":"b@","team":"db","age":9}'""", "...")
        self.run_command("", """lockstep call PutUser '{"id":"cy","email":"c@","team":"db","age":101}'""", "...")

        first = self.run_command("", """lockstep call ListUsers '{"team":"db"}'""", "...bob...ada...")
        request = json.dumps({"team": "db", "page_token": json.loads(first)["next_page_token"]})
        last = '{"users":[{"id":"cy","email":"c@","team":"db","age":101}]}'
        self.run_command("", f"lockstep call ListUsers '{request}'", last)

    def check_changing_an_index(self):
        """A changed function is rejected under the index's old name, and takes over under a new one."""
        upgrade = "lockstep machine build users.cpp users.proto >/dev/null && lockstep machine upgrade users.so"
        by_age, by_email = "Key(user.team(), user.age())", "Key(user.team(), user.email())"

        self.edit(by_age, by_email)
        self.run_command("", upgrade, "...\nlockstep: machine upgrade: ... add the index under a new name")

        self.edit(by_email, by_age)
        self.edit(
            'constexpr Table<User> kUsers("user", kByEmail, kByTeam);',
            f'constexpr Index<User> kByTeam2("team2", [](const User &user) {{ return {by_email}; }});\n'
            'constexpr Table<User> kUsers("user", kByEmail, kByTeam, kByTeam2);',
        )
        self.edit("page(state, kByTeam,", "page(state, kUsers.is_ready(state, kByTeam2) ? kByTeam2 : kByTeam,")
        self.run_command("", upgrade, "...")
        self.run_command("", """lockstep call ListUsers '{"team":"db"}'""", "...ada...bob...")

    def test_the_guide_in_cpp_and_in_c(self):
        shutil.copytree(users.EXAMPLE, self.project, dirs_exist_ok=True)
        self.follow(settings.SOURCE / "docs/tables.md")
        users.check(self.project)

        self.check_pages()
        self.run_command("", "lockstep show user/ada", 'user/ada {"id":"ada","email":"a@","team":"db","age":36}')
        self.run_command("", "lockstep machine replay --key user/bob", '...{"id":"bob","email":"b@",...')
        self.check_changing_an_index()

        # Two users with the team "t", of whom "b" is younger.
        (self.project / "plain.txt").write_text(
            "% 0a 01 61 1a 01 74 20 09\n% 0a 01 62 1a 01 74 20 02\n? t\n? .rows user/a\n"
        )
        self.run_command("", "lockstep machine build users.c users.proto --out plain.so", "...")
        self.run_command("", "lockstep machine run plain.so plain.txt", '...b a...{"id":"a","team":"t","age":9}...')


class TablesInRust(Case):
    def test_the_example_of_the_guides_passes_its_checks(self):
        with rust.with_prost() as environment:
            users.build("rust", self.directory, environment)
            users.run(rust.CLIPPY.split(), self.directory, environment)
        users.check(self.directory)


class ChangeFeed(Reader):
    def use_code(self, instruction, language, code):
        self.assertIn(code, (EXAMPLES / "feed/feed.cpp").read_text())

    def call(self, port, method, **request):
        url = f"http://127.0.0.1:{port}/feed.v1.Feed/{method}"
        response = urllib.request.urlopen(url, json.dumps(request).encode(), settings.timeout(30))
        self.addCleanup(response.close)
        return response

    def read_sequences(self, stream, count):
        return [int(json.loads(stream.readline())["result"]["sequence"]) for _ in range(count)]

    def test_a_consumer_resumes_on_another_node_and_misses_nothing(self):
        shutil.copytree(EXAMPLES / "feed", self.project, dirs_exist_ok=True)
        self.follow(settings.SOURCE / "docs/change-feed.md")
        self.run_command("", "lockstep machine test feed.so feed.txt", "...")

        first_port, second_port, _ = LOCAL_PORTS
        stream = self.call(first_port, "Follow", sequence=2)
        self.call(second_port, "Set", name="live")
        self.assertEqual(self.read_sequences(stream, 1), [3])

        # While the consumer is away, more than one batch accumulates.
        os.kill(self.pids["n1"], signal.SIGKILL)
        self.wait_until_ready(first_port)
        for number in range(120):
            self.call(second_port, "Set", name=f"name{number}").close()

        stream = self.call(second_port, "Follow", sequence=3)
        self.assertEqual(self.read_sequences(stream, 120), list(range(4, 124)))

        trimmed = [json.load(self.call(second_port, "Trim", sequence=123))["sequence"] for _ in range(2)]
        self.assertEqual(trimmed, ["102", "123"])


if __name__ == "__main__":
    network.enter()
    main()
