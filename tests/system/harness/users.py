# SPDX-License-Identifier: Apache-2.0
"""Builds and checks examples/users, which the guides quote in C++, Rust and Go."""

import json
import pathlib

from harness import process, settings
from harness.guides import code_blocks

EXAMPLE = settings.SOURCE / "examples/users"
BUILD_COMMANDS = dict(zip(("cpp", "rust", "go"), code_blocks("examples/users/README.md", "sh"), strict=True))


def run(command, directory, environment=None):
    code, out, errors = process.run(command, settings.timeout(300), environment, directory)
    assert code == 0, out + errors
    return out


def build(language, directory, environment):
    """Follow the example's README."""
    run(["bash", "-ec", BUILD_COMMANDS[language]], directory, {**environment, "TREE": str(settings.SOURCE)})


def check(directory):
    """Run the example's script on users.so, and then its timers."""
    out = run([settings.PROGRAM, "machine", "run", "users.so", EXAMPLE / "users.txt"], directory)
    assert "9 of 9 expectations held" in out, out

    # Each timer gets more rows than fit into two batches, and one row that must stay.
    script = []
    for number in range(2100):
        script.append("PutUser " + json.dumps({"id": f"u{number}", "email": f"{number}@", "team": "old"}))
        script.append("LogIn " + json.dumps({"user": f"u{number}", "seconds": 3600}))
    script += ['PutUser {"id":"stays","team":"older"}', 'LogIn {"user":"stays","seconds":10000}']
    script += ['DeleteTeam {"name":"old"}', "+ 2h", "? .rows user", "? .rows session"]
    script += ["+ 2h", "? .rows session", "? .timers", "? .dead-letters"]
    pathlib.Path(directory, "timers.txt").write_text("\n".join(script))

    out = run([settings.PROGRAM, "machine", "run", "users.so", "timers.txt", "-o", "json"], directory)
    lists = [call["reply"] for call in map(json.loads, out.splitlines()) if call["kind"] == "query"]
    items = [[json.loads(line) for line in text.splitlines()[:-1]] for text in lists]  # the last line ends the page
    ids = [[item.get("id") for item in page] for page in items]
    assert ids == [["stays"], ["stays"], [], [], []], ids
