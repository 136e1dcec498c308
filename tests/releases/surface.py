#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Lists all that a user's script or program may depend on, and compares that with the folder surface/,
which has a file for each kind of line.

    surface.py BUILD            fails if the list is out of date, or if a line has disappeared that the changelog does
                                not name
    surface.py BUILD --update   writes the list, unless such a line has disappeared
    surface.py BUILD --partial  for a tree that lacks an extension: fails only if a line is not in the list

A line is `KIND NAME`, or `KIND NAME = DETAILS`. The changelog names a line by `NAME`, with the backticks.
"""

import json
import pathlib
import re
import subprocess
import sys
import tempfile

from google.protobuf import descriptor_pb2

HERE = pathlib.Path(__file__).resolve().parent
TREE = HERE.parent.parent
LIST = HERE / "surface"
Field = descriptor_pb2.FieldDescriptorProto


def output(*command):
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def command_line(program):
    for command in map(json.loads, output(program, "help", "-o", "json").splitlines()):
        yield f"command {command['name']}"
        yield from (f"flag {command['name']} --{flag['name']}" for flag in command["flags"] or ())
    for code in map(json.loads, output(program, "explain", "-o", "json").splitlines()):
        yield f"{code['kind']} {code['code']}" + (f" = {code['exit_code']}" if code["kind"] == "exit" else "")
    for setting in map(json.loads, output(program, "help", "settings", "-o", "json").splitlines()):
        yield f"setting {setting['key']}"


def metrics():
    """Many metrics appear only in some clusters, so they come from the source, where a help text follows each name."""
    source = (TREE / "server/api/monitoring/metrics.c").read_text()
    for is_of_process, name in re.findall(r'(process_line\(to, "\w+", )?"([a-z][a-z0-9_]*)",\s*"[A-Z0-9]', source):
        yield f"metric {'process' if is_of_process else 'lockstep'}_{name}"


def message_lines(kind, prefix, holder):
    """holder: a file, or a message. JSON has no numbers."""
    for enum in holder.enum_type:
        yield from (f"{kind} {prefix}{enum.name}.{value.name} = {value.number}" for value in enum.value)
    for message in holder.message_type if hasattr(holder, "message_type") else holder.nested_type:
        for field in message.field:
            form = field.type_name.rpartition(".")[2] or Field.Type.Name(field.type)[5:].lower()
            details = [
                field.number if kind == "protobuf" else "",
                "repeated" if field.label == Field.LABEL_REPEATED else "",
                form,
            ]
            yield f"{kind} {prefix}{message.name}.{field.name} = " + " ".join(str(word) for word in details if word)
        yield from message_lines(kind, f"{prefix}{message.name}.", message)


def protobuf(kind, files):
    with tempfile.NamedTemporaryFile() as descriptors:
        output("protoc", f"-I{TREE}/proto", f"-I{TREE}", f"--descriptor_set_out={descriptors.name}", *files)
        for file in descriptor_pb2.FileDescriptorSet.FromString(descriptors.read()).file:
            yield from message_lines(kind, "", file)
            for service in file.service:
                for method in service.method:
                    sides = (method.client_streaming, method.input_type), (method.server_streaming, method.output_type)
                    yield f"rpc {service.name}.{method.name} = " + " -> ".join(
                        "stream " * streams + name.rpartition(".")[2] for streams, name in sides
                    )


def c_symbols():
    """A member has its place in the struct, because a machine's file depends on that."""
    for header in [*TREE.glob("sdk/include/lockstep/*.h"), *TREE.glob("extensions/*/include/lockstep/*.h")]:
        text = re.sub(r'/\*.*?\*/|"(?:\\.|[^"\\\n])*"| LOCKSTEP_OPTIONAL(?=;)', "", header.read_text(), flags=re.S)
        values = dict(re.findall(r"\b(LOCKSTEP_\w+)(?:, | = | +)(-?\d+)(?= *[,\n}])", text))
        for name in set(re.findall(r"\b(?:lockstep|LOCKSTEP)_\w+", text)) - {f"LOCKSTEP_{header.stem.upper()}_H"}:
            yield f"c {name}" + (f" = {values[name]}" if name in values else "")
        for name, body in re.findall(r"^struct (lockstep_\w+) \{(.*?)^\}", text, re.M | re.S):
            members = re.findall(r"\(\*(\w+)\)\s*\([^;]*;|(\w+)(?:\[[^;,]*\])?[,;]", body)
            yield from (
                f"c {name}.{function or data} = member {place}" for place, (function, data) in enumerate(members, 1)
            )


def cpp_symbols():
    """The names in the namespace lockstep, and the functions of State."""
    text = "".join(header.read_text() for header in sorted(TREE.glob("sdk/include/lockstep/*.hpp")))
    text = re.sub(r"/\*.*?\*/|^namespace (detail|google\S+)$.*?^\} // namespace \1", "", text, flags=re.M | re.S)
    for type_name, function in re.findall(r"^(?:class|struct|concept) (\w+)\b(?!::)|^\w[\w:<> ]* (\w+)\(", text, re.M):
        yield f"c lockstep::{type_name or function}"

    state = re.search(r"^class State\n.*?^\};", text, re.M | re.S)[0]
    yield from (f"c lockstep::State::{name}" for name in re.findall(r"^    \w[\w:<>]* (\w+)\(", state, re.M))


def generate(build):
    return {
        *command_line(build / "lockstep"),
        *metrics(),
        *protobuf("protobuf", sorted((TREE / "proto/lockstep/v1").glob("*.proto"))),
        *(line for file in TREE.glob("extensions/sql/machine/sql.proto") for line in protobuf("protobuf", [file])),
        *protobuf("json", [TREE / "cli/output.proto"]),
        *c_symbols(),
        *cpp_symbols(),
    }


def listed():
    return {line for file in LIST.iterdir() for line in file.read_text().splitlines()}


def promised():
    """The lines of the list and of the last release, and the part of the changelog that is newer than that release.

    A source archive has no history, and a shallow clone may lack the release.
    """
    lines, changes = listed(), (TREE / "CHANGELOG.md").read_text()
    for release in json.loads((HERE / "releases.json").read_text())[-1:]:
        changes = changes.partition(f"\n## {release['version']} ")[0]
        git = ["git", "-c", f"safe.directory={TREE}", "-C", TREE]
        has_commit = [*git, "cat-file", "-e", release["commit"]]
        if (TREE / ".git").exists() and subprocess.run(has_commit, capture_output=True, check=False).returncode == 0:
            lines.update(output(*git, "grep", "-h", "", release["commit"], "--", LIST).splitlines())
    return lines, changes


def unannounced(before, now, changes):
    """A name that was listed without a value may gain one."""
    gone = before - now - {line.partition(" = ")[0] for line in now}
    return sorted(line for line in gone if f"`{line.partition(' ')[2].partition(' = ')[0]}`" not in changes)


def main():
    assert unannounced(
        {"flag a --b", "c x = 1", "c y"}, {"c x = 2"}, "`a --b` is gone; `y` too, and x has changed"
    ) == ["c x = 1"]
    now = generate(pathlib.Path(sys.argv[1]))

    # The list does not say which lines are an extension's, so only the whole tree shows that a line has disappeared.
    if "--partial" in sys.argv:
        if unlisted := sorted(now - listed()):
            sys.exit("These lines are not listed; run ./dev surface with all extensions:\n  " + "\n  ".join(unlisted))
        print(f"surface: {len(now)} of {len(listed())} lines")
        return

    before, changes = promised()
    if gone := unannounced(before, now, changes):
        sys.exit(
            "These lines have disappeared. Bring each back, or name it in CHANGELOG.md as `NAME`, "
            "and say what users must do:\n  " + "\n  ".join(gone)
        )
    if "--update" in sys.argv:
        for kind in {line.split()[0] for line in now | before}:
            (LIST / f"{kind}.txt").write_text("".join(line + "\n" for line in sorted(now) if line.split()[0] == kind))
    elif now != listed():
        sys.exit(f"{LIST.relative_to(TREE)} is out of date; run ./dev surface")
    print(f"surface: {len(now)} lines")


if __name__ == "__main__":
    main()
