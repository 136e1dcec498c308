# SPDX-License-Identifier: Apache-2.0
"""Runs the same use of lockstep with two releases, and compares the answers. This is the extended suite `regressions`.

A use is a method of a Comparison that calls record() with what it was told. It runs once for each Side. The first
side is the old release, which must serve every call. The other sides must then give the same answers.

LOCKSTEP_OLD   a version in tests/releases/releases.json (default: the last one)
LOCKSTEP_NEW   another such version (default: this build)

`python3 -m harness.comparison` builds both releases, and installs their packages for Node.js.
"""

import collections
import dataclasses
import enum
import functools
import math
import os
import pathlib
import re
import tempfile

from harness import process, programs, settings
from harness.case import Case, say
from harness.waiting import Stillness

VARYING = re.compile(
    r"\d{4}-\d\d-\d\d[T ][\d:.]+Z?|\b1\d{18}\b"  # times
    r"|\d+-\d{13}-\d+|lockstep-\d{13}-\w+"  # the ids of jobs, and generated keys
    r"|\b[0-9a-f]{32,}\b"  # page tokens
)
STALL_SHARE = 0.25  # a host that pauses for this much of a deadline can make any release miss it
RUNS_MAX = 3  # of a side that has lost calls during such a pause
SHOWN_DIFFERENCES_MAX = 3  # for each name under which a use has recorded answers


def release(version):
    commits = {record["version"]: record["commit"] for record in programs.releases()}
    assert version in commits, f"there is no release {version}; choose from {', '.join(commits)}"
    return programs.of_commit(commits[version])


@functools.cache
def old():
    return release(os.environ.get("LOCKSTEP_OLD") or programs.releases()[-1]["version"])


@functools.cache
def new():
    version = os.environ.get("LOCKSTEP_NEW")
    return release(version) if version else programs.TODAY


class Side(enum.Enum):
    OLD = "the old release"
    UNCHANGED = "the new release, with the plugins and clients of the old one"
    REBUILT = "the new release, with rebuilt plugins and clients"

    def __repr__(self):
        return self.name


NEW_SIDES = (Side.UNCHANGED, Side.REBUILT)


class Unserved(str):
    """Stands for the answer of a call that lockstep has rejected, or that has missed its deadline. It says why."""

    def __new__(cls, why, deadline_seconds=math.inf):
        self = super().__new__(cls, why)
        self.deadline_seconds = deadline_seconds
        return self


def is_served(answer):
    return not isinstance(answer, Unserved)


# ---- intended differences ----


@dataclasses.dataclass(frozen=True)
class Fixed:
    """The release `after` does not serve some calls of the use, and its successor does."""

    after: str
    changelog: str  # a quotation
    sides = NEW_SIDES

    def explains(self, before, now):
        return not is_served(before) and is_served(now)


@dataclasses.dataclass(frozen=True)
class Changed:
    """The successor of the release `after` has another answer, which contains the regular expression `answer`."""

    after: str
    answer: str
    changelog: str  # a quotation of the step that users must take
    sides: tuple = NEW_SIDES

    def explains(self, before, now):
        return is_served(before) and before != now and re.search(self.answer, now) is not None


def changelog_mentions(changelog, difference):
    """Only the entries that are newer than the old release count. Lines may be wrapped anywhere."""
    newer, heading, _ = changelog.partition(f"\n## {difference.after} ")
    return bool(heading) and " ".join(difference.changelog.split()) in " ".join(newer.split())


# ---- the verdict ----


def describe(before, now):
    if not is_served(before) and not is_served(now):
        return f"neither release has served it: {now}"
    if not is_served(before):
        return f"the old release has not served it, so nothing was compared: {before}"
    if not is_served(now):
        return f"no longer served: {now}"

    # Begin with the line that differs, because an answer can be the output of a whole script.
    start = os.path.commonprefix([before, now]).rfind("\n") + 1
    return f"the answer was {before[start:][:300]!r}, and is {now[start:][:300]!r}"


def findings(old_answers, new_answers, intended):
    """Return a line for everything that fails the comparison. Both dictionaries have a list of answers by name."""
    lines = [] if new_answers else ["the use has recorded no answer"]
    seen = set()

    for name, answers in new_answers.items():
        counts = collections.Counter()
        for before, now in zip(old_answers[name], answers, strict=True):
            explanations = {difference for difference in intended if difference.explains(before, now)}
            seen |= explanations
            if not explanations and not (is_served(before) and is_served(now) and before == now):
                counts[describe(before, now)] += 1

        if counts:
            lines.append(f"{name}: {counts.total()} of {len(answers)} calls")
            lines += [f"  {count} times: {text}" for text, count in counts.most_common(SHOWN_DIFFERENCES_MAX)]

    lines += [f"listed, but not seen: {difference}" for difference in intended if difference not in seen]
    return lines


def use(*intended):
    """Decorate a test method of a Comparison. intended: its Fixed and Changed, for any release."""

    def decorate(function):
        @functools.wraps(function)
        def test(self):
            self.compare(function, [listed for listed in intended if listed.after == old().facts["version"]])

        return test

    return decorate


class Comparison(Case):
    """Each side gets its own setUp(), directory and clean-up. Only the directory `kept` is the same for all sides."""

    side = Side.OLD

    @property
    def release(self):
        """The release whose nodes and commands the use must run."""
        return old() if self.side is Side.OLD else new()

    @property
    def builder(self):
        """The release from which the use must take its plugins and client libraries."""
        return new() if self.side is Side.REBUILT else old()

    def old_file(self, name):
        """Return the path of one of the old release's sources. Without that file, the use is skipped."""
        if not (old().source / name).exists():
            self.skipTest(f"{old()} has no {name}")
        return old().source / name

    def cluster(self, **options):
        cluster = super().cluster(**options)
        for node in cluster.nodes:
            node.program = self.release.path

        # Unlike other tests, a use has the default limits and snapshots.
        del cluster.sections["limits"], cluster.sections["storage"]
        cluster.write_config()
        return cluster

    def record(self, name, *answers):
        self.restart_hang_timer()
        blurred = [VARYING.sub("#", answer) if is_served(answer) else answer for answer in answers]
        self.answers.setdefault(name, []).extend(blurred)

    def output_of(self, command, **options):
        """Run a command, and return its output as an answer. options: as for process.run()."""
        code, out, errors = process.run(command, settings.timeout(150), **options)
        return out if code == 0 else Unserved(f"exit status {code}: {(out + errors)[-2000:]}")

    def run_once(self, function, side):
        """Return whether a pause of the host explains why a call was not served."""
        self.doCleanups()
        self.restart_hang_timer()
        self.side, self.answers = side, {}
        self.setUp()

        stillness = Stillness()
        try:
            function(self)
        finally:
            stall_seconds = stillness.end()

        answers = [answer for recorded in self.answers.values() for answer in recorded]
        lost = [answer for answer in answers if not is_served(answer)]
        say(f"{side.value}: {len(lost)} of {len(answers)} not served; the longest pause was {stall_seconds:.2f} s")
        return any(stall_seconds > STALL_SHARE * answer.deadline_seconds for answer in lost)

    def run_side(self, function, side):
        """Return the answers. A run is repeated only after a pause that was measured, never for failing alone."""
        for _ in range(RUNS_MAX):
            if not self.run_once(function, side):
                break
        return self.answers

    def compare(self, function, intended):
        say(f"from {old()} to {new()}")
        for difference in intended:
            say(f"intended: {difference}")
            changelog = (new().source / "CHANGELOG.md").read_text()
            self.assertTrue(changelog_mentions(changelog, difference), f"CHANGELOG.md lacks {difference.changelog!r}")

        with tempfile.TemporaryDirectory(prefix="kept-", dir=settings.TEMPORARY) as kept:
            self.kept = pathlib.Path(kept)
            old_answers = self.run_side(function, Side.OLD)

            for side in NEW_SIDES:
                with self.subTest(side.value):
                    listed = [difference for difference in intended if side in difference.sides]
                    lines = findings(old_answers, self.run_side(function, side), listed)
                    if lines:
                        self.fail("\n".join(["the releases differ", *lines]))


if __name__ == "__main__":
    for program in (old(), new(), programs.TODAY):
        print(program, program.node_package())
