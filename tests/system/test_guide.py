# SPDX-License-Identifier: Apache-2.0
"""Runs the commands of docs/entities.md and of the README in an empty folder, and compares their output with the text."""
import os
import pathlib
import re
import signal

from harness import ports, process, settings
from harness.case import Case, main, say
from harness.waiting import until

GUIDE = (settings.SOURCE / "docs/entities.md").read_text()
STEP = re.compile(r"^\$ (.*?)(?: +# .*)?\n((?:(?!\$ |```).*\n)*)", re.MULTILINE)
LETTER = re.compile(r"(?<=^letter )[\d.]+")
# Ids, hashes, payments and times differ from run to run.
VARYING = re.compile(r"\d+\.\d+(-\d+)?|\([0-9a-f]{12}\)|(payment|closed_ns)=[1-9]\d*|timer in \w+")


def readme_steps(heading):
    section = (settings.SOURCE / "README.md").read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return re.findall(r"(?m)^\$ build/(.*)\n((?:(?!\$ |```).*\n)*)", section)


def blurred(text):
    """Leave out what differs from run to run: numbers, units of space, the node that leads, and the widths of columns."""
    return " ".join(re.sub(r"[0-9a-f]{16}|[\d.]*\d+|[KMGT]iB|leader|follower", "#", text.replace("\n* ", "\n")).split())


class Guide(Case):
    def setUp(self):
        super().setUp()
        self.environment = {"TREE": str(settings.SOURCE), "PATH": f"{settings.BUILD}:{os.environ['PATH']}"}
        self.local = None

    def stop_local(self):
        if self.local is not None:
            self.local.terminate()
            self.assertEqual(self.local.wait(settings.patience(20)), 0)

    def start_local(self, command):
        self.stop_local()
        port = ports.free_base()
        output = pathlib.Path(self.directory, f"local-{port}.out")
        self.environment["LOCKSTEP_ENDPOINTS"] = f"127.0.0.1:{port}"
        self.local = process.start([*command.split(), "--port", port], output, self.environment, self.directory)
        self.addCleanup(process.end, self.local)
        until(lambda: "Ctrl-C" in output.read_text(), settings.patience(30), output.read_text)
        return output.read_text()

    def run_in_shell(self, command):
        code, out, _ = process.run(["bash", "-c", f"{command} 2>&1"], settings.patience(60), self.environment, self.directory)
        self.assertEqual(code, 5 if "(code " in out else 0, out)
        return out

    def test_the_readme_shows_what_a_new_user_sees(self):
        def check(command, shown):
            def output():
                return process.run(command.split(), settings.patience(60), self.environment, self.directory)[1]
            until(lambda: blurred(output()) == blurred(shown), settings.patience(20), lambda: f"{shown}\n{output()}", pause=0.5)

        (local, shown), *steps = readme_steps("A cluster on this host")
        started = self.start_local(local)
        self.assertIn(blurred(shown.removesuffix("...\n")), blurred(started))
        for step in steps:
            check(*step)
        pid = int(re.search(r"n3 .* pid (\d+)", started)[1])
        os.kill(pid, signal.SIGSTOP)
        (status,) = readme_steps("Operating it")
        check(*status)
        os.kill(pid, signal.SIGCONT)
        self.stop_local()

    def test_the_guide_shows_what_happens(self):
        letters = {}  # the real id for each id of the page
        for command, shown in STEP.findall(GUIDE):
            command = " ".join(letters.get(word, word) for word in command.split(" "))
            out = self.start_local(command) if command.startswith("lockstep local") else self.run_in_shell(command)
            say(f"$ {command}\n{out.rstrip()}")
            pattern = ".*".join(map(re.escape, VARYING.sub("#", shown.rstrip()).split("...")))
            self.assertRegex(VARYING.sub("#", out.rstrip()), rf"(?s)\A{pattern}\Z")
            letters.update(zip(LETTER.findall(shown), LETTER.findall(out)))
        self.stop_local()
        sources = "".join(source.read_text() for source in pathlib.Path(self.directory).glob("*.c"))
        for quoted in re.findall(r"```c\n(.*?)```", GUIDE, re.DOTALL):
            self.assertIn(quoted, sources)


if __name__ == "__main__":
    main()
