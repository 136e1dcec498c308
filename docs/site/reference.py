# SPDX-License-Identifier: Apache-2.0
"""Generates the reference pages from the sources, so that they cannot become outdated.

Commands, settings and codes come from the binary, RPCs from protoc's descriptor set, and the C API from the headers.
Each generator yields Markdown blocks.
"""

import json
import pathlib
import re
import subprocess
import sys
import tempfile
import textwrap

from google.protobuf import descriptor_pb2

ROOT = pathlib.Path(__file__).resolve().parents[2]
SURFACE = ROOT / "tests/releases/surface"


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def records(binary, *arguments):
    return [json.loads(line) for line in output(binary, *arguments, "-o", "json").splitlines()]


# --- Markdown ---


def inline(text):
    """Plain text as one line of Markdown. Code in backticks stays code, and a quoted command line becomes code."""
    text = re.sub(r"'(lockstep [^'`]*)'", r"`\1`", " ".join(text.split()))
    parts = text.split("`")
    parts[::2] = [re.sub(r"[\\*|\[]", r"\\\g<0>", part).replace("<", "&lt;") for part in parts[::2]]
    return "`".join(parts)


def sentence(text):
    return inline(text[:1].upper() + text[1:].rstrip(".") + ".")


def fenced(text, language="text"):
    return f"```{language}\n{textwrap.dedent(text).strip()}\n```"


def table(headings, rows):
    return "\n".join("| " + " | ".join(cells) + " |" for cells in [headings, ["---"] * len(headings), *rows])


# --- from the binary ---


def commands(binary):
    group = None
    for command in records(binary, "help"):
        if command["group"] != group:
            group = command["group"]
            yield f"## {group}"

        yield f"### `{command['name']}`"
        yield sentence(command["text"])
        yield fenced(f"lockstep {command['name']} [FLAGS] {command['words'] or ''}")

        # Indented lines are an example, and every other line is a paragraph.
        for example, paragraph in re.findall(r"((?:^ .*\n*)+)|(.+)", command["details"] or "", re.MULTILINE):
            yield fenced(example) if example else inline(paragraph)

        rows = []
        for flag in command["flags"]:
            usage = f"--{flag['name']} {flag['value'] or ''}".strip()
            rows.append([f"`{usage}`", inline(flag["text"])])
        yield table(["Flag", "Description"], rows)


def settings(binary):
    yield (
        "A flag such as `--limits.ring 32MiB` overrides the environment variable `LOCKSTEP_LIMITS_RING`, which "
        "overrides the file. For an example file, see [Setting up a cluster](../cluster.md)."
    )
    for setting in records(binary, "help", "settings"):
        yield f"## `{setting['key']}`"
        yield inline(setting["text"])
        if setting["default_value"]:
            yield f"**Default:** `{setting['default_value']}`"
        if setting["range"]:
            yield f"**Values:** {inline(setting['range'])}"


def explanations(binary, kind, heading):
    for entry in records(binary, "explain"):
        if entry["kind"] != kind:
            continue

        number = f"{entry['exit_code']}: " if kind == "exit" else ""
        yield f"{heading} {number}`{entry['code']}`"
        yield sentence(entry["summary"]) + (f" Level: `{entry['level']}`." if entry["level"] else "")
        yield inline(entry["meaning"])
        if entry["by_itself"]:
            yield f"**What happens automatically:** {inline(entry['by_itself'])}"
        yield f"**What to do:** {inline(entry['to_do'])}"


def errors(binary):
    for kind, title in {"error": "Request errors", "refusal": "Rejection codes", "exit": "Exit codes"}.items():
        yield f"## {title}"
        yield from explanations(binary, kind, "###")


# --- metrics ---

METRIC = re.compile(
    r"""(?: (?P<function>\w+) \( [\w,\s]* (?:"(?P<type>counter|gauge|histogram)",\s*)? | \{ )
        "(?P<name>[a-z][a-z0-9_]*)", \s* (?P<help>(?="[A-Z0-9]) (?:"(?:\\.|[^"\\])*"\s*)+)""",
    re.VERBOSE,
)


def metrics():
    """No single node exports all metrics, so they are read from the source, where a help text follows each name."""
    rows = []
    for match in METRIC.finditer((ROOT / "server/api/monitoring/metrics.c").read_text()):
        function = match["function"] or "gauge"  # a row in a table of gauges
        prefix = "process" if "process" in function else "lockstep"
        kind = match["type"] or re.search("counter|gauge|histogram", function)[0]
        help_text = json.loads(re.sub(r'"\n\s*"', "", match["help"]))
        rows.append([f"`{prefix}_{match['name']}`", kind, inline(help_text)])

    yield "For scraping and alerting rules, see [Monitoring and troubleshooting](../operate.md)."
    yield table(["Metric", "Type", "Description"], sorted(rows))


# --- gRPC ---


def proto_files():
    with tempfile.NamedTemporaryFile() as descriptors:
        sources = sorted((ROOT / "proto/lockstep/v1").glob("*.proto"))
        sql = ROOT / "extensions/sql/machine/sql.proto"
        includes = [f"-I{ROOT}/proto", f"-I{sql.parent}"]
        output("protoc", *includes, "--include_source_info", f"-o{descriptors.name}", *sources, sql)
        return descriptor_pb2.FileDescriptorSet.FromString(descriptors.read()).file


class Element:
    """A declaration in a .proto file with its comment. protoc identifies it by a path of field numbers and indexes."""

    def __init__(self, descriptor, comments, path=()):
        self.descriptor = descriptor
        self.name = descriptor.name
        self.comment = inline(comments.get(path, ""))
        self._comments = comments
        self._path = path

    def children(self, field):
        number = self.descriptor.DESCRIPTOR.fields_by_name[field].number
        for index, child in enumerate(getattr(self.descriptor, field)):
            yield Element(child, self._comments, (*self._path, number, index))


def type_link(type_name, is_stream=False):
    name = type_name.removeprefix(".lockstep.v1").removeprefix(".")
    link = f"[{name}](#{name.replace('.', '').lower()})"
    return f"stream of {link}" if is_stream else link


def field_type(field):
    scalar = field.Type.Name(field.type).removeprefix("TYPE_").lower()
    name = type_link(field.type_name) if field.type_name else scalar
    return f"repeated {name}" if field.label == field.LABEL_REPEATED else name


def proto_types(parent, messages_field, prefix=""):
    for enum in parent.children("enum_type"):
        rows = [[f"`{value.name}`", str(value.descriptor.number), value.comment] for value in enum.children("value")]
        yield from (f"### {prefix}{enum.name}", enum.comment, table(["Value", "Number", "Description"], rows))

    for message in parent.children(messages_field):
        rows = [[f"`{field.name}`", field_type(field.descriptor), field.comment] for field in message.children("field")]
        yield from (f"### {prefix}{message.name}", message.comment)
        yield table(["Field", "Type", "Description"], rows) if rows else "This message has no fields."
        yield from proto_types(message, "nested_type", f"{prefix}{message.name}.")


def rpcs(undocumented):
    files = []
    for file in proto_files():
        locations = file.source_code_info.location
        files.append(Element(file, {tuple(at.path): at.leading_comments + at.trailing_comments for at in locations}))

    for file in files:
        for service in file.children("service"):
            yield from (f"## {service.name} service", f"Defined in `{file.name}`.", service.comment)

            for method in service.children("method"):
                if not method.comment:
                    undocumented.append(f"{file.name}: {method.name}")
                request = type_link(method.descriptor.input_type, method.descriptor.client_streaming)
                response = type_link(method.descriptor.output_type, method.descriptor.server_streaming)
                yield from (f"### `{service.name}.{method.name}`", f"{request} → {response}", method.comment)

    yield "## Messages and enums"
    for file in files:
        package = file.descriptor.package
        yield from proto_types(file, "message_type", "" if package == "lockstep.v1" else f"{package}.")


# --- C ---

# The headers are formatted, so a top-level declaration starts in the first column, and its other lines are indented.
DECLARATION = re.compile(
    r"(?P<comment>^/\*(?s:.*?)\*/\n)? "
    r"(?P<code>^(?:static[\w ]*\n)? (?:\#define|[a-zA-Z_]).*\n (?:\n*[ {}].*\n|\#.*\n(?=[ }]))*)?",
    re.MULTILINE | re.VERBOSE,
)
PARAMETER = re.compile(r"^(\w[\w, ]*?)  +(.*\n(?: .*\n)*)", re.MULTILINE)
FUNCTION = re.compile(r"(?!typedef|#)[^({;=]*\b(lockstep_\w+)\(")
TYPE_OR_MACRO = re.compile(r"((?:struct|enum) lockstep_\w+)(?: \{|;)|#define (\w+)[( ]|typedef .*?(lockstep_\w+)\)?\(")


def comment_blocks(comment):
    """Prose becomes paragraphs, and "name  meaning" a definition. Other aligned lines keep their layout."""
    text = re.sub(r"^(/\*| \*) ?", "", comment.rstrip().removesuffix("*/").rstrip(), flags=re.MULTILINE) + "\n"
    for aligned, prose in re.findall(r"((?:^.*  .*\n)+)|((?:^(?!.*  ).+\n)+)", text, re.MULTILINE):
        if prose:
            yield inline(prose)
        elif PARAMETER.sub("", aligned):
            yield fenced(aligned)
        else:
            for name, meaning in PARAMETER.findall(aligned):
                yield f"**{name}**\n:   {inline(meaning)}"


def c_header(header, undocumented):
    for match in DECLARATION.finditer(header.read_text()):
        comment = match["comment"] or ""
        code = match["code"] or ""
        if "SPDX" in comment or "clang-format" in comment or comment.startswith("/* ---"):
            comment = ""

        if function := FUNCTION.match(code):
            if not comment:
                undocumented.append(f"{header.name}: {function[1]}()")
            yield f"## `{function[1]}()`"
            yield fenced(code.partition("\n{")[0], "c")
        elif comment or "/*" in code:
            if named := TYPE_OR_MACRO.match(code):
                yield f"## `{named[named.lastindex]}`"
            else:
                yield "---"
            if code:
                yield fenced(code, "c")

        yield from comment_blocks(comment)


# --- all pages ---


def missing_names(text):
    """Yields the released names that the reference does not mention."""
    for kind in ("command", "setting", "metric", "problem", "error", "refusal", "exit", "rpc"):
        for line in (SURFACE / f"{kind}.txt").read_text().splitlines():
            name = line.removeprefix(f"{kind} ").partition(" = ")[0]
            if f"`{name}`" not in text:
                yield f"{kind} {name}"


def generate(binary):
    """Returns (page, title, description, Markdown) for each page. Exits if anything is undocumented."""
    undocumented = []
    sources = [
        ("commands", "Commands", "Every command of `lockstep`, with its flags.", commands(binary)),
        ("settings", "Settings", "Every key of the configuration file.", settings(binary)),
        ("metrics", "Metrics", "The Prometheus metrics at `/metrics`.", metrics()),
        ("problems", "Problems", "The problems that `lockstep status` reports.", explanations(binary, "problem", "##")),
        ("errors", "Error codes", "Request errors, rejection codes and exit codes.", errors(binary)),
        ("grpc", "gRPC API", "The services and messages of the server and of `sql`.", rpcs(undocumented)),
    ]
    headers = [*ROOT.glob("sdk/include/lockstep/*.h"), *ROOT.glob("extensions/*/include/lockstep/*.h")]
    for header in sorted(headers, key=lambda header: header.name):
        description = f"The declarations of `<lockstep/{header.name}>`."
        sources.append((f"c-{header.stem}", f"C API: {header.name}", description, c_header(header, undocumented)))

    cpp_headers = [
        fenced((ROOT / "sdk/include/lockstep" / name).read_text().partition("\n")[2], "cpp")
        for name in ("state.hpp", "table.hpp", "exception.hpp")
    ]
    sources.append(("cpp-state", "C++ API: state.hpp", "The header `<lockstep/state.hpp>`.", cpp_headers))

    pages = []
    for name, title, description, blocks in sources:
        text = "\n\n".join([f"# {title}", description, *blocks]) + "\n"
        pages.append((f"reference/{name}.md", title, description, text))

    undocumented += missing_names("".join(text for *_, text in pages))
    if undocumented:
        sys.exit("The reference has no description of:\n  " + "\n  ".join(undocumented))
    return pages
