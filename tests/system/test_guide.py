# SPDX-License-Identifier: Apache-2.0
"""Runs the commands that the documents show in an empty folder, and compares their output with the text."""
import os
import pathlib
import re
import signal

from harness import ports, process, settings
from harness.case import Case, main, say
from harness.waiting import until

STEP = re.compile(r"^\$ (?:build/)?(.*?)(?: +# .*)?\n((?:(?!\$ |```).*\n)*)", re.MULTILINE)
ID = re.compile(r"\d+-\d{13}")  # of a job
# Ids, hashes, payments and times differ from run to run.
VARYING = re.compile(ID.pattern + r"|\([0-9a-f]{12}\)|(payment|closed_ns)=[1-9]\d*|timer in \w+|failed \w+ ago")
REFUSAL = re.compile(r"code \d+[):]")


def steps(document, heading=None):
    """Return (command, output) for each command of the document, or of one section."""
    text = (settings.SOURCE / document).read_text()
    found = STEP.findall(text.partition(f"\n## {heading}\n")[2].partition("\n## ")[0] if heading else text)
    assert found, f"{document} shows no commands under {heading}"
    return found


def blurred(text):
    """Leave out what differs from run to run: numbers with their units, the node that leads, and the widths of columns."""
    varying = r"[0-9a-f]{16}|[\d.]*\d+( ([KMGT]iB|[um]?s|min)\b)?|leader|follower"
    words = " ".join(re.sub(varying, "#", text.replace("\n* ", "\n")).split())
    return re.sub(r" The machine can read the node's files, because Landlock [^.]*\.", "", words)  # depends on the host's kernel


class Guide(Case):
    def setUp(self):
        super().setUp()
        self.environment = {"TREE": str(settings.SOURCE), "PATH": f"{settings.BUILD}:{os.environ['PATH']}",
                            "LOCKSTEP_RAFT_ELECTION_TIMEOUT": f"{settings.timeout(5)}s"}  # the leader outlasts a stall of the host
        self.local = None

    def stop_local(self):
        if self.local is not None:
            self.local.terminate()
            self.assertEqual(self.local.wait(settings.timeout(20)), 0)

    def start_local(self, command):
        self.stop_local()
        port = ports.free_base()
        output = pathlib.Path(self.directory, f"local-{port}.out")
        self.environment["LOCKSTEP_ENDPOINTS"] = f"127.0.0.1:{port}"
        self.local = process.start([*command.split(), "--port", port], output, self.environment, self.directory)
        self.addCleanup(process.end, self.local)
        until(lambda: "Ctrl-C" in output.read_text(), settings.timeout(30), output.read_text)
        return output.read_text()

    def follow(self, shown_steps):
        """Run each command in a shell. In the text, `...` stands for any output."""
        ids = {}  # the real id for each id of the text
        for command, shown in shown_steps:
            command = ID.sub(lambda match: ids.get(match[0], match[0]), command)
            if command.startswith("lockstep local"):
                code, out = 0, self.start_local(command)
            else:
                code, out, _ = process.run(["bash", "-c", f"{command} 2>&1"], settings.timeout(60), self.environment, self.directory)
            say(f"$ {command}\n{out.rstrip()}")
            pattern = ".*".join(map(re.escape, VARYING.sub("#", shown.rstrip()).split("...")))
            self.assertRegex(VARYING.sub("#", out.rstrip()), rf"(?s)\A{pattern}\Z")
            self.assertEqual(code, 5 if REFUSAL.search(out) else 0, out)
            ids.update(zip(ID.findall(shown), ID.findall(out)))

    def wait_for_output(self, command, shown):
        """For an output that needs time to become true, such as the status of all members."""
        def output():
            return process.run(command.split(), settings.timeout(60), self.environment, self.directory)[1]
        until(lambda: blurred(output()) == blurred(shown), settings.timeout(60), lambda: f"{shown}\n{output()}", pause=0.5)

    def test_the_guides_show_what_a_cluster_of_kv_does(self):
        (local, shown), *first_steps = steps("docs/start.md")
        started = self.start_local(local)
        self.assertIn(blurred(shown.removesuffix("...\n")), blurred(started))
        for step in first_steps:
            self.wait_for_output(*step)
        self.follow(steps("docs/commands.md", "kv"))
        pid = int(re.search(r"n3 .* pid (\d+)", started)[1])
        os.kill(pid, signal.SIGSTOP)
        self.wait_for_output(*steps("docs/operate.md", "status and top")[0])
        os.kill(pid, signal.SIGCONT)
        self.stop_local()

    def test_the_guides_show_what_entities_do(self):
        guide = steps("docs/entities.md")
        self.assertLessEqual(set(steps("README.md")), set(guide))
        self.follow(guide + steps("docs/commands.md", "Entities"))
        self.stop_local()
        sources = "".join(source.read_text() for source in pathlib.Path(self.directory).glob("*.c"))
        for quoted in re.findall(r"```c\n(.*?)```", (settings.SOURCE / "docs/entities.md").read_text(), re.DOTALL):
            self.assertIn(quoted, sources)

    def test_the_guide_shows_what_happens_at_a_limit(self):
        self.follow(steps("docs/limits.md"))
        self.stop_local()


if __name__ == "__main__":
    main()
