# SPDX-License-Identifier: Apache-2.0
"""Uses that begin with the old release's templates or its tutorial. A subclass gives the tools of its language."""

import itertools
import os
import random
import re
import shutil

from harness import comparison, settings
from harness.cluster import STEADY
from harness.comparison import Comparison, Side, Unserved, is_served
from test_tutorial import SEARCH, TutorialReader

SCRIPT_ROUNDS = 10

# Calls for the templates that several languages have.
SEATS = ("propose hold 7 for ada", "propose hold 8 for bob", "query list")
BANK = ("""call Deposit '{"name":"ann","cents":5}'""", """call Balance '{"name":"ann"}'""")


def with_numbers(script):
    """Repeat a script of `machine test`, with the same numbers in its ranges each time that this is called."""
    numbers = random.Random(1)
    return re.sub(
        r"{(\d+)\.\.(\d+)}", lambda found: str(numbers.randint(*map(int, found.groups()))), script * SCRIPT_ROUNDS
    )


class Project(Comparison):
    def toolchain(self):
        """Return the environment for the compilers. It must have PATH."""
        return {"PATH": os.environ["PATH"]}

    def variables(self):
        toolchain = self.toolchain()
        return {**toolchain, "PATH": f"{self.directory}:{self.release.build}:{toolchain['PATH']}"}


class Template(Project):
    """The old release creates the project `demo` and builds it. The new release rebuilds it in the same directory."""

    def setUp(self):
        super().setUp()
        self.environment = self.variables()

    def shell(self, command):
        return self.output_of(["bash", "-ec", command], environment=self.environment, directory=self.kept)

    def succeed(self, command):
        """For a step without which the use cannot continue."""
        output = self.shell(command)
        self.assertTrue(is_served(output), f"{command}: {output}")

    def record_success(self, command):
        """For a command whose output is a report for people, and may change."""
        output = self.shell(command)
        self.record(command, "succeeds" if is_served(output) else output)

    def prepare(self):
        """Install what the new project needs."""

    def build(self, command):
        self.succeed(command)

    def replace_library(self, directory, source):
        """Update the project's copy of a library. The files get new times, so that build tools notice them."""
        shutil.rmtree(self.kept / directory)
        shutil.copytree(source, self.kept / directory, copy_function=shutil.copy)

    def try_template(self, flags, sources, calls):
        """flags: for `machine new`. sources: for `machine build`. calls: commands of lockstep for a real node."""
        plugin = self.kept / "demo.so"
        if self.side is Side.OLD:
            self.succeed(f"lockstep machine new demo {flags}")
            self.prepare()

        if self.side is not Side.UNCHANGED:
            before = plugin.exists() and plugin.read_bytes()
            self.build(f"lockstep machine build {sources} --out demo.so")
            self.assertTrue(plugin.read_bytes() != before, "the rebuilt plugin is the old one")

        self.try_in_kit()
        self.try_in_node(plugin, calls)

    def try_in_kit(self):
        (self.kept / "script.txt").write_text(with_numbers((self.kept / "demo.txt").read_text()))
        self.record("machine run", self.shell("lockstep machine run demo.so script.txt"))
        self.record_success("lockstep machine check demo.so")
        self.record_success("lockstep machine test demo.so demo.txt --seed 1 --rounds 3")

    def try_in_node(self, plugin, calls):
        node = self.cluster(nodes=1, machine=str(plugin), sections=STEADY).start().ready()
        for call in calls:
            self.record(
                call, self.shell(f"lockstep {call} --to {node.client_endpoint} --timeout {settings.timeout(30)}s")
            )


class Tutorial(Project, TutorialReader):
    """Follows the old release's pages. A command is served if it prints what its page shows. Needs network.enter()."""

    @property
    def tree(self):
        return comparison.old().source

    def setUp(self):
        super().setUp()
        variables = self.variables()
        self.environment.update(variables)
        self.node_environment.update(variables)
        self.builds = itertools.count()

    def host_prefix(self, host):
        """The hosts have the libraries with which the plugin was built, as those pages require."""
        return self.network.prefix(host)

    def follow_pages(self, pattern="*.md"):
        """One search with a fixed seed replaces the random ones of the pages."""
        super().follow_pages(pattern)
        self.record_command("", "lockstep machine test shop.so shop.txt --seed 1 --rounds 5", "...")

    def run_command(self, host, command, shown):
        would_rebuild = self.side is Side.UNCHANGED and command in ("cargo test", "go test")
        if command == "make":
            self.make(shown)
        elif not would_rebuild and not SEARCH.match(command):
            self.record_command(host, command, shown)

    def record_command(self, host, command, shown):
        try:
            super().run_command(host, command, shown)
        except AssertionError as error:
            self.record(command, Unserved(error))
        else:
            self.record(command, "prints what the page shows")

    def make(self, shown):
        """An unchanged plugin is the one that the old release has built at the same step."""
        plugin, saved = self.project / "shop.so", self.kept / f"{next(self.builds)}.so"
        if self.side is Side.UNCHANGED:
            plugin.unlink(missing_ok=True)
            shutil.copy(saved, plugin)
        else:
            super().run_command("", "make", shown)
            shutil.copy(plugin, saved)
