# SPDX-License-Identifier: Apache-2.0
"""Extracts the commands and files that a guide shows, runs the commands, and compares their output with the text."""

import os
import pathlib
import re

from harness import ports, process, settings
from harness.case import Case, say
from harness.waiting import until

STEP = re.compile(r"^\$ (?:build/)?(.*?)(?: +# .*)?\n((?:(?!\$ |```).*\n)*)", re.MULTILINE)
ID = re.compile(r"\d+-\d{13}-\d+")  # of a job
# Ids, hashes, payments and times differ from run to run.
VARYING = re.compile(ID.pattern + r"|\([0-9a-f]{12}\)|(payment|closed_ns)=[1-9]\d*|timer in \w+|failed \w+ ago")
# So do the kit's seeds, and what an upgrade tells of nodes, their resources and the log.
# On a slow host, a client sends its crashing command again, and that copy is skipped, too.
VARYING_WITH_UPGRADES = re.compile(
    VARYING.pattern + r"|position \d+, and the same bytes up to position \d+| +\d+\.0(?=  )"
    r"|(seed|position|command|--from|--cluster-id) \w*\d\w*|n[123]\b|[\d,.]+ (m?s|[KM]iB)\b"
)
PROGRESS = re.compile(  # of a command that takes over a second
    r"^(([\d.]+ m?s|lockstep: [\w ]+: still trying): .*|lockstep: \w+ etcd: [\d,]+ of [\d,]+ keys)\n"
    r"|pauses commands for about [\d.]+ s; ",
    re.MULTILINE,
)
REFUSAL = re.compile(r"code \d+[):]|the dry run failed|was skipped:")


def steps(document, heading=None):
    """Return (command, output) for each command of the document, or of one section."""
    text = (settings.SOURCE / document).read_text().replace("\\\n", "")  # joins continued lines
    found = STEP.findall(text.partition(f"\n## {heading}\n")[2].partition("\n## ")[0] if heading else text)
    assert found, f"{document} shows no commands under {heading}"
    return found


def blurred(text):
    """Leave out what differs from run to run: numbers with their units, the node that leads, and the widths of
    columns."""
    varying = r"[0-9a-f]{16}|\([0-9a-f]{12}\)|[\d.]+-dev|[\d.]*\d+( ([KMGT]iB|[um]?s|min)\b)?|leader|follower"
    words = " ".join(re.sub(varying, "#", text.replace("\n* ", "\n")).split())
    return re.sub(
        r" The state machine can read the node's files, because Landlock [^.]*\.", "", words
    )  # depends on the host's kernel


def code_blocks(document, language):
    return re.findall(rf"```{language}\n(.*?)```", (settings.SOURCE / document).read_text(), re.DOTALL)


def guide_blocks(guide, heading, language):
    """The blocks of code in a section or a subsection of docs/GUIDE."""
    text = (settings.SOURCE / "docs" / guide).read_text()
    section = re.search(rf"^(###?) {heading}\n(.*?)(?=^## |^\1 |\Z)", text, re.MULTILINE | re.DOTALL)[2]
    return re.findall(rf"^```{language}\n(.*?)^```", section, re.MULTILINE | re.DOTALL)


class GuideCase(Case):
    varying = VARYING

    def setUp(self):
        super().setUp()
        self.environment = {
            "TREE": str(settings.SOURCE),
            "BUILD": str(settings.BUILD),
            "PATH": f"{settings.BUILD}:{os.environ['PATH']}",
            "LOCKSTEP_RAFT_ELECTION_TIMEOUT": f"{settings.timeout(5)}s",
        }  # the leader outlasts a stall of the host
        self.environment.update(
            ETCDCTL_DIAL_TIMEOUT=f"{settings.timeout(30)}s", ETCDCTL_COMMAND_TIMEOUT=f"{settings.timeout(30)}s"
        )
        self.local, self.port = None, ports.free_base()  # of the next cluster

    def with_own_ports(self, shown_steps):
        """Replace the default client ports by those of the next cluster."""
        return [
            [re.sub(r"(?<=[: ])740([1-5])\b", lambda port: str(self.port + int(port[1]) - 1), text) for text in step]
            for step in shown_steps
        ]

    def stop_local(self):
        if self.local is not None:
            self.local.terminate()
            self.assertEqual(self.local.wait(settings.timeout(20)), 0)

    def start_local(self, command):
        self.stop_local()
        port, self.port = self.port, ports.free_base()
        output = pathlib.Path(self.directory, f"local-{port}.out")
        self.environment["LOCKSTEP_ENDPOINTS"] = f"127.0.0.1:{port}"
        self.local = process.start([*command.split(), "--port", port], output, self.environment, self.directory)
        self.addCleanup(process.end, self.local)
        until(lambda: "Ctrl-C" in output.read_text(), settings.timeout(30), output.read_text)
        return output.read_text()

    def edit(self, file):
        """Make the changes that the guide shows as a diff."""
        source = file.read_text()
        for change in code_blocks(self.document, "diff")[0].split("\n\n"):
            old, new = ("\n".join(line[1:] for line in change.splitlines() if line[0] == sign) for sign in "-+")
            self.assertIn(old, source)
            source = source.replace(old, new)
        file.write_text(source)

    def exit_code(self, shown, out):
        if "\nFAILED  " in shown or " answered differently" in shown:
            return 1
        return 5 if REFUSAL.search(out) and not re.search(r"(?m)^> ", shown) else 0

    def follow(self, shown_steps):
        """Run each command in a shell.

        In the text, `...` stands for any output, and `> ` begins a line of input. Returns the last output.
        """
        ids, out = {}, ""  # the real id for each id of the text
        for command, shown in shown_steps:
            command = ID.sub(lambda match: ids.get(match[0], match[0]), command)
            if command.startswith("lockstep local"):
                code, out = 0, self.start_local(command)
            else:
                typed = "".join(re.findall(r"^> (.*\n)", shown, re.MULTILINE)).encode()
                code, out, _ = process.run(
                    ["bash", "-c", f"{command} 2>&1"],
                    settings.timeout(60),
                    self.environment,
                    self.directory,
                    stdin=typed,
                )
            say(f"$ {command}\n{out.rstrip()}")
            pattern = ".*".join(map(re.escape, self.varying.sub("#", shown.rstrip()).split("...")))
            self.assertRegex(self.varying.sub("#", PROGRESS.sub("", out).rstrip()), rf"(?s)\A{pattern}\Z")
            self.assertEqual(code, self.exit_code(shown, out), out)
            ids.update(zip(ID.findall(shown), ID.findall(out)))
        return out
