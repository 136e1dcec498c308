#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Checks the tree's order: who includes whom, where each library lives, and what a file may contain.

  1.  A file includes only what the table FOLDERS gives its folder, written from the tree's root.
  2.  Each library has one home (HOMES); a header that is neither known there nor the system's is refused.
  3.  The consensus core includes nothing that reaches outside itself; server/node/ neither loop nor threads.
  4.  Each folder has a README.md.
  5.  Text is clean: UTF-8, LF, no blanks at line ends, a licence line in sources.
  6.  No file speaks of a machine's paths or of work left for later.
  7.  No two files outside tests/ and examples/ define a function of the same name: a name in a backtrace leads to one
      place.
  8.  The files and functions that docs/tour.md names are there.
  9.  A numbered rule is worded once, as **R6 short-name**, and each label that the product or a README cites has a
      rule. All rules with the same prefix are in one file.
  10. No rule is cited to a user: neither in USER_FILES nor in a string of the product.
  11. The core and its tests include no extension, and an extension includes no other but extensions/common.

Prints `file:line: what; what instead` for each violation and exits 1. First it shows itself that each rule still bites.
"""

import os
import re
import subprocess
import sys

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))

# The layers of server/node/, the lowest first. A layer includes only the layers before it.
NODE_LAYERS = ["common", "replication", "apply", "requests", "membership", "health"]
API_LAYERS = ["port", "calls", "monitoring", "grpc", "http"]
PROCESS_LAYERS = ["host", "log", "config", "processes", "loop"]  # of the process around the node
ENTITY_LAYERS = ["store", "actors", "shards"]
NODE_PUBLIC = ["server/node/node.h", "server/node/node_env.h"]
BELOW_NODE = ["lockstep/", "base/", "raft/", "proto/", "storage/", "transport/", "statemachine/", "server/watch/"]
BELOW_API = [
    "lockstep/",
    "base/",
    "proto/",
    "storage/",
    "transport/",
    "statemachine/",
    "server/watch/",
    "server/pacer/",
    "server/transcoder/",
    "server/node/node.h",
    "server/node/common/telemetry.h",
    "server/node/health/overview.h",
    "server/node/common/problems.h",
    "clients/c/call.h",
]

# folder: prefixes of what it may include, besides itself. The list of error codes is for everybody.
FOR_ALL = ["lockstep/errors.h", "lockstep/wire.h"]
BELOW_KIT = [
    "lockstep/",
    "base/",
    "raft/",
    "proto/",
    "storage/",
    "transport/",
    "statemachine/",
    "server/",
    "clients/c/",
]
BELOW_CLI = BELOW_KIT + ["kit/harness/", "kit/testing/", "kit/replay/", "cli/authority/"]
# Outside cli/, only these tests of the command line and its load generator may include cli/. The other
# tests get their certificates from the certificate authority through one helper.
CLI_TESTS = ("tests/unit/cli/", "tests/system/demo/", "tests/system/in_flight.c", "tests/support/certificates.h")
# `lockstep machine build` compiles these like an example, so they see only the installed headers.
USER_PROJECTS = ("tests/bench/catalog.c", "tests/system/accounts/")

EXTENSIONS = ["common", "entities", "typescript", "sql", "etcd", "go"]
EXTENSION_HEADERS = {"lockstep/sql.h": "sql"}  # the installed headers that are not the core's
# The directories of an extension that follow the rules for a directory of the core.
COUNTERPARTS = {
    "docs": "docs",
    "examples": "examples",
    "include": "sdk/include",
    "lockstep": "examples",  # the Go module is compiled in a user's project
    "machine": "statemachine/machines",
    "templates": "examples/templates",
    "tests": "tests",
}

FOLDERS = {
    "sdk/include/lockstep": [],
    "base": ["lockstep/"],
    "raft": ["base/"],
    "proto": ["base/"],
    "storage": ["base/", "proto/log/entry.h"],
    "storage/shared_ring": ["base/", "proto/log/entry.h"],
    "transport": [
        "base/",
        "proto/",
        "raft/message.h",
        "storage/log/ring.h",
        "storage/log/log.h",
        "storage/shared_ring/",
    ],
    "statemachine/machines": ["lockstep/", "base/encoding.h"],
    "statemachine/map": [
        "statemachine/host_map.h",
        "base/",
        "lockstep/",
        "statemachine/runtime/tree.h",
        "storage/lsm/",
    ],
    "statemachine/records": ["base/", "lockstep/", "proto/api/", "statemachine/runtime/background/reason.h"],
    "statemachine/runtime": ["base/", "lockstep/"],
    "statemachine/runtime/background": ["base/", "lockstep/", "proto/api/", "statemachine/runtime.h"],
    "extensions/entities/runtime": [
        "base/",
        "lockstep/",
        "proto/api/",
        "statemachine/runtime.h",
        "statemachine/records/",
    ],
    **{
        f"extensions/entities/runtime/{layer}": [
            "base/",
            "lockstep/",
            "proto/api/",
            "statemachine/host_map.h",
            "statemachine/runtime/background/",
            "extensions/entities/runtime/entities.h",
            "statemachine/records/",
        ]
        + [f"extensions/entities/runtime/{lower}/" for lower in ENTITY_LAYERS[:height]]
        for height, layer in enumerate(ENTITY_LAYERS)
    },
    "statemachine/comparison": [
        "base/",
        "lockstep/",
        "statemachine/host_map.h",
        "statemachine/runtime.h",
        "statemachine/runtime/managed/tables/message_types.h",
    ],
    "statemachine/runner": [
        "base/",
        "lockstep/",
        "proto/api/",
        "proto/descriptors.h",
        "proto/validator.h",
        "proto/log/entry.h",
        "storage/configuration.h",
        "storage/directory/version_file.h",
        "storage/snapshot/manifest.h",
        "statemachine/comparison/",
        "statemachine/map/map.h",
        "statemachine/runtime.h",
        "statemachine/runtime/managed/managed.h",
        "statemachine/records/record.h",
        "statemachine/rejection.h",
    ],
    "statemachine/runner/loader": [
        "base/",
        "lockstep/",
        "proto/descriptors.h",
        "proto/validator.h",
        "storage/configuration.h",
        "storage/directory/version_file.h",
        "statemachine/runtime.h",
    ],
    "statemachine/runner/sessions": ["base/", "lockstep/", "proto/log/entry.h", "statemachine/runtime.h"],
    "statemachine/runtime/managed": [
        "base/",
        "lockstep/",
        "proto/api/",
        "statemachine/rejection.h",
        "statemachine/runtime.h",
        "statemachine/host_map.h",
        "statemachine/runtime/background/",
    ],
    "extensions/entities/sandbox": ["lockstep/"],
    "extensions/sql/runtime": ["lockstep/", "base/encoding.h", "extensions/common/shared.h"],
    "extensions/typescript": ["lockstep/", "base/encoding.h", "base/hash_set.h", "extensions/common/"],
    "extensions/common": [],
    "extensions/entities/shards": [
        "lockstep/",
        "base/",
        "proto/",
        "statemachine/records/",
        "clients/c/",
        "server/shards/",
    ],
    "statemachine": [
        "base/",
        "lockstep/",
        "proto/descriptors.h",
        "proto/log/entry.h",
        "storage/configuration.h",
        "storage/directory/version_file.h",
    ],
    "server/watch": ["base/", "lockstep/", "proto/log/", "statemachine/runner/channel/channel.h"],
    "server/pacer": ["base/"],
    "server/node": BELOW_NODE,
    **{
        f"server/node/{layer}": BELOW_NODE + NODE_PUBLIC + [f"server/node/{lower}/" for lower in NODE_LAYERS[:height]]
        for height, layer in enumerate(NODE_LAYERS)
    },
    "server/api": BELOW_API,
    **{
        f"server/api/{layer}": BELOW_API
        + ["server/api/api.h", "server/api/page_policy.h"]
        + [f"server/api/{lower}/" for lower in API_LAYERS[:height]]
        for height, layer in enumerate(API_LAYERS)
    },
    "server/transcoder": ["base/", "proto/transcode/", "statemachine/runner/loader/confinement.h"],
    **{
        f"server/{layer}": BELOW_NODE
        + ["server/node/", "server/api/api.h", "server/api/port/access.h", "server/server.h"]
        + [f"server/{lower}/" for lower in PROCESS_LAYERS[:height]]
        for height, layer in enumerate(PROCESS_LAYERS)
    },
    "server": ["lockstep/", "base/", "raft/", "proto/", "storage/", "transport/", "statemachine/"],
    "clients/c": ["lockstep/", "base/", "proto/", "storage/shared_ring/"],
    "server/shards": ["lockstep/", "base/", "proto/", "statemachine/records/", "clients/c/"],
    "kit/harness": BELOW_KIT,
    "kit/testing": BELOW_KIT + ["kit/harness/"],
    "kit/replay": BELOW_KIT + ["kit/harness/"],
    "kit/sim/host": BELOW_KIT,
    "kit/sim": BELOW_KIT,
    "cli/authority": ["base/", "proto/tls/"],
    "cli/common": BELOW_CLI + ["cli/extensions.h", "cli/output.pb-c.h", "cli/output_types.h"],
    "cli/local": BELOW_CLI + ["cli/common/", "cli/shards/group_client.h"],
    "cli/kit": BELOW_CLI + ["cli/common/", "cli/local/local_cluster.h"],
    **{
        f"cli/{subject}": BELOW_CLI + ["cli/common/", "cli/kit/", "cli/shards/group_client.h"]
        for subject in ("state", "cluster", "data")
    },
    "cli/replay": BELOW_CLI + ["cli/common/", "cli/kit/", "cli/data/", "cli/shards/group_client.h"],
    "extensions/entities/cli": BELOW_CLI
    + ["cli/common/", "cli/kit/", "cli/shards/", "cli/state/", "extensions/entities/shards/"],
    "extensions/etcd/cli": BELOW_CLI + ["cli/common/", "cli/data/"],
    "extensions/sql/cli": BELOW_CLI
    + [
        "cli/common/",
        "cli/data/",
        "cli/replay/",
        "extensions/sql/runtime/format.h",
        "extensions/sql/runtime/import_file.h",
    ],
    **{f"cli/{subject}": BELOW_CLI + ["cli/common/"] for subject in ("client", "node", "help", "shards")},
    "cli": BELOW_CLI,
    "examples": ["lockstep/"],
    "tools/migrate": ["lockstep/"],
    "tests": [""],
}

# library header, as a prefix: the folders or files that may include it.
HOMES = {
    "uv.h": ["transport/", "server/"],
    "lmdb.h": ["storage/"],
    "nghttp2/": ["proto/"],
    "llhttp.h": ["proto/http/http1.c"],
    "protobuf-c/": ["proto/"],
    "google/protobuf/": ["proto/transcode/transcode.cc", "proto/transcode/transcode_check.cc"],
    "absl/": ["proto/transcode/transcode.cc"],
    "openssl/": [
        "proto/tls/internal.h",
        "storage/directory/version_file.c",
        "statemachine/runner/sessions/key_id.c",
        "tests/unit/statemachine/test_managed_tokens.c",
    ],
    "wmmintrin.h": ["statemachine/runtime/managed/tables/aes.c"],
    "isa-l": ["base/crc32c.c"],
    "xxhash.h": [
        "statemachine/",
        "extensions/entities/runtime/",
        "extensions/typescript/runtime/engine.c",
        "storage/lsm/record.c",
    ],
    "zstd": ["storage/snapshot/compress.c"],
    "quickjs.h": ["extensions/typescript/"],
    "sqlite3.h": [
        "cli/client/sql_script.c",
        "extensions/sql/include/lockstep/sql.h",
        "extensions/sql/cli/sql_source.c",
        "extensions/sql/tests/bench/statements.c",
    ],
    "seccomp.h": ["statemachine/runner/loader/confinement.c"],
    "dlfcn.h": [
        "statemachine/runner/loader/plugin.c",
        "statemachine/runner/loader/libraries.c",
        "statemachine/runner/loader/linkage.c",
        "proto/transcode/transcode_load.c",
        "tests/support/tsan_close.c",
        "tests/bench/baton.c",
        "tests/bench/slow_disk.c",
        "statemachine/runtime/cxx_exceptions.c",
    ],
    "elf.h": [
        "statemachine/runner/loader/elf_file.c",
        "statemachine/runner/loader/elf_file.h",
        "statemachine/runner/loader/plugin.c",
        "kit/testing/lint.c",
        "statemachine/runtime/managed/tables/build_id.c",
    ],
    "link.h": ["statemachine/runner/loader/plugin.c", "kit/sim/copies.c"],
    "unwind.h": ["statemachine/runner/faults/crash.c", "statemachine/runner/faults/exceptions.c"],
    "check.h": ["tests/"],
    "valgrind/": ["tests/bench/baton.c"],
    "sanitizer/": ["base/", "tests/"],
}

C_LIBRARY = set(
    """assert ctype err errno float inttypes limits locale math signal stdalign stdarg stdatomic stdbool stddef
    stdint stdio stdlib stdnoreturn string time""".split()
)
CXX_LIBRARY = set("algorithm cerrno cstdio cstdlib stdexcept string unordered_set".split())  # only for .cc files
SYSTEM = C_LIBRARY | set(
    """dirent endian fcntl fnmatch ftw getopt glob grp ifaddrs libgen malloc netdb poll pthread pwd sched search
    semaphore setjmp spawn strings syslog termios ucontext unistd execinfo""".split()
)
SYSTEM_FOLDERS = ("sys/", "linux/", "net/", "netinet/", "arpa/", "bits/")

# The core: no input, no output, no clock, no memory of its own.
CORE_SYSTEM = {
    "assert.h",
    "inttypes.h",
    "limits.h",
    "stdalign.h",
    "stdarg.h",
    "stdbool.h",
    "stddef.h",
    "stdint.h",
    "string.h",
}
NODE_NEVER = ("uv.h", "pthread.h", "nghttp2/")

SOURCES = (".c", ".cc", ".h", ".proto", ".py", ".sh", ".js", ".mjs", ".ts", "meson.build", "meson_options.txt")
# Inputs of parsers, and screenshots.
NOT_TEXT = (
    "tests/fuzz/corpus/",
    *(f"extensions/{name}/tests/fuzz/corpus/" for name in EXTENSIONS),
    "docs/exception.png",
    "docs/page.png",
    "extensions/entities/docs/tickets.png",
)

# Split up, so that this file does not find itself. A pattern is slow, so it is tried only on texts with one of its
# words.
LATER, HOMES_OF_USERS = (
    ("TO" + "DO", "FIX" + "ME", "XX" + "X"),
    [f"/{name}/" for name in ("home", "root", "Users", "work")],
)
FORBIDDEN = [
    (LATER, rf"\b({'|'.join(LATER)})\b", "work left for later"),
    (HOMES_OF_USERS, rf"(?<![\w.])({'|'.join(HOMES_OF_USERS)})", "a path of one machine"),
]

INCLUDE = re.compile(r'^\s*#\s*include\s*([<"])([^>"]+)[>"]')


def extension_of(path):
    """The name of the extension that a file or a header belongs to, or None."""
    return path.split("/")[1] if path.startswith("extensions/") else EXTENSION_HEADERS.get(path)


def counterpart(path):
    """The path whose rules apply: tests/a.c for extensions/sql/tests/a.c. Most paths are their own counterparts."""
    match = re.fullmatch(r"extensions/\w+/(\w+)/(.*)", path)
    return f"{COUNTERPARTS[match[1]]}/{match[2]}" if match and match[1] in COUNTERPARTS else path


def removed_extensions(files):
    return [name for name in EXTENSIONS if f"extensions/{name}/README.md" not in files]


def may_include_extension(path, extension):
    own = extension_of(path)
    return extension == own or (extension == "common" and own is not None)


def folder_of(path):
    """The longest folder of the table that path lies in, or None."""
    return max((f for f in FOLDERS if path.startswith(f + "/")), key=len, default=None)


def own_prefix(path, folder):
    """How a file includes the headers of its own folder."""
    if folder == "sdk/include/lockstep":
        return "lockstep/"
    return folder + "/" if counterpart(path) == path else os.path.dirname(path) + "/"


def includes(path, text, known):
    """Checks 1 to 3, and 11: yields (line number, what)."""
    role = counterpart(path)
    folder = "examples" if path.startswith(USER_PROJECTS) else folder_of(role)
    for number, line in enumerate(text.splitlines(), 1):
        match = INCLUDE.match(line)
        if not match:
            continue
        quote, header = match.groups()
        home = next((homes for library, homes in HOMES.items() if header.startswith(library)), None)
        system = header.endswith(".h") and (header[:-2] in SYSTEM or header.startswith(SYSTEM_FOLDERS))
        system = system or (path.endswith(".cc") and header in CXX_LIBRARY)
        extension = extension_of(header)
        if extension is not None and not may_include_extension(path, extension):
            yield number, f"{header} belongs to extensions/{extension}, which must stay removable; do without it"
        elif folder is None:
            yield (
                number,
                f"{path} lies in no folder of the table; move it, or name its folder in tests/include_table.py",
            )
        elif home is not None:
            if not path.startswith(tuple(home)) and not role.startswith(tuple(home)):
                yield number, f"<{header}> lives in {', '.join(home)}; go through what is there"
        elif quote == "<" and header.startswith("lockstep/") and folder == "examples":
            pass  # a user's project sees installed headers
        elif quote == "<" and not system:
            yield number, f"<{header}> is a library without a home; give it one in tests/include_table.py"
        elif quote == '"' and "/" not in header and folder not in ("examples", "statemachine/machines"):
            yield number, f'"{header}" is not written from the root; write "{folder}/{header}"'
        elif quote == '"' and "/" in header:
            own = own_prefix(path, folder)
            allowed = FOLDERS[folder] + FOR_ALL + [own]
            if not header.startswith(tuple(allowed)):
                yield number, f'{folder}/ may not include "{header}"; it may: {" ".join(allowed)}'
            elif header.startswith("cli/") and "cli" not in folder.split("/") and not path.startswith(CLI_TESTS):
                yield number, f'only tests of the command line may include "{header}"; move the library out of cli/'
            elif folder == "tests" and header.split("/")[0] not in known | {"extensions"}:
                yield number, f'"{header}" is not written from the root'
        if path.startswith("raft/") and quote == "<" and header not in CORE_SYSTEM:
            yield number, f"raft/ computes and nothing else, <{header}> reaches outside; hand it in as an event"
        if path.startswith("server/node/") and header.startswith(NODE_NEVER):
            yield number, f"server/node/ is run by the simulator too, without <{header}>; put it beside the node"
        if role.startswith("statemachine/machines/") and quote == "<" and header[:-2] not in C_LIBRARY:
            yield number, f"a machine is deterministic: <{header}> is not of the C library; take it from the host"


def text_rules(path, data):
    """Checks 5 and 6: yields (line number, what)."""
    try:
        text = data.decode("utf-8")
    except UnicodeDecodeError:
        yield 1, "is not UTF-8 text; nothing binary or generated lives in the tree"
        return
    if "\0" in text:
        yield 1, "holds NUL bytes; nothing binary or generated lives in the tree"
        return
    lines = text.split("\n")
    if lines[-1] != "":
        yield len(lines), "the last line has no end; end it with a newline"
    if path.endswith(SOURCES) and not any("SPDX-License-Identifier: Apache-2.0" in line for line in lines[:3]):
        yield 1, "no licence line; begin with SPDX-License-Identifier: Apache-2.0"
    for number, line in enumerate(lines, 1):
        if line.endswith("\r"):
            yield number, "ends in CR LF; save it with LF"
        elif line != line.rstrip():
            yield number, "blanks at its end; remove them"
        if "\t" in line and path.endswith((".c", ".h", ".py", "meson.build")):
            yield number, "a tab; write blanks, or an escape"
    for words, pattern, what in FORBIDDEN:
        for match in re.finditer(pattern, text) if any(word in text for word in words) else []:
            yield text.count("\n", 0, match.start()) + 1, f"{what}; take it out"


FUNCTION = re.compile(r"^(?!static const )[a-z][^;={}()#]*?\b(\w+)\([^;{]*\)\s*\{", re.MULTILINE)


def product_code(files):
    """Yields (path, text) of the C files outside tests/ and examples/."""
    for path in sorted(files):
        if path.endswith((".c", ".h")) and not counterpart(path).startswith(("tests/", "examples/")):
            yield path, files[path].decode("utf-8", "replace")


def same_names(files):
    """Check 7: yields (path, line number, what)."""
    places = {}
    for path, text in product_code(files):
        for match in FUNCTION.finditer(text):
            first = places.setdefault(match[1], path)
            if first != path and (path, match[1]) != ("kit/sim/main.c", "main"):  # a second binary
                number = text.count("\n", 0, match.start(1)) + 1
                yield path, number, f"{first} has a function {match[1]}(), too; name what this one works on"


def tour(files):
    """Check 8: yields (line number, what)."""
    code = b"\n".join(files[path] for path in files if path.endswith((".c", ".h"))).decode("utf-8", "replace")
    for number, line in enumerate(files.get("docs/tour.md", b"").decode("utf-8", "replace").splitlines(), 1):
        for path in re.findall(r"`([\w./-]+/[\w.-]+\.\w+)`", line):
            if path not in files and extension_of(path) not in removed_extensions(files):
                yield number, f"there is no {path}; name what took its place"
        for name in re.findall(r"`(\w+)\(\)`", line):
            if not re.search(rf"{name}\((?<!\w{name}\()", code):
                yield number, f"there is no function {name}(); name what took its place"


LABEL = r"\b[A-Z]{1,2}\d{1,2}\b"
# Technical terms that look like labels. They are never checked, even where a rule has the same label.
NOT_LABELS = set("C11 C17 C23 C89 C99 F32 F64 H2 H3 I32 I64 L0 L1 L2 L3 L4 L7 R2 S3 U8 U32 U64 V8 X86".split())
NOT_LABELS |= {"P50", "P75", "P90", "P95", "P99"}

LABELS = rf"{LABEL}(?: [a-z]+(?:-[a-z]+)+)?(?:(?:[,;]| and| to) {LABEL}(?: [a-z]+(?:-[a-z]+)+)?)*"
CITATION = re.compile(
    rf"\({LABELS}\)"  # (R6), or (R6, J3)
    rf'|(?:\* |"){LABELS}:'  # R6: at the start of a comment, of one of its lines, or of a string
    rf"|\b[Rr]ules?:? {LABELS}"  # rule R6, or Rules: R6 short-name; J3 short-name
)

# A rule in a README, and the first row of a bug in tests/scenarios.md. The Markdown formatter may break a line between
# a label and its short name.
RULE = re.compile(rf"^- \*\*({LABEL})(\s+[^*\s]+)?\*\*", re.MULTILINE)
SCENARIO = re.compile(r"^\| (T\d+)( )\| \w", re.MULTILINE)
USER_FILES = re.compile(
    r"(docs|tools/dist|examples|sdk/include|cli/completion)/|[^/]*\.md$|.*(\.(proto|html|rs)|/page\.js)$"
)
COMMENT_OR_LITERAL = re.compile(r"""/\*.*?\*/|'(?:\\.|[^'\\\n])+'|"(?:\\.|[^"\\\n])*\"""", re.DOTALL)


def prefix_of(label):
    return label.rstrip("0123456789")


def wordings(texts):
    """Yields (path, line number, label, whether it has a short name) for each rule that a document words."""
    for path, text in texts.items():
        is_readme = path.endswith("README.md") and not USER_FILES.match(counterpart(path))
        pattern = SCENARIO if path == "tests/scenarios.md" else RULE if is_readme else None
        for match in pattern.finditer(text) if pattern else []:
            if match[1] not in NOT_LABELS:
                yield path, text.count("\n", 0, match.start()) + 1, match[1], bool(match[2])


def citations(path, text):
    """Yields (line number, label, whether a user reads it) for each label that the file cites."""
    if USER_FILES.match(counterpart(path)):
        spans = [(0, len(text), True)]
    elif path.endswith("README.md"):
        spans = [(0, len(text), False)]
    elif path.endswith((".c", ".h")) and not counterpart(path).startswith("tests/"):
        # The simulator identifies a failed check by its label, so its strings are read by developers.
        spans = [
            (*match.span(), not match[0].startswith("/*") and not path.startswith("kit/sim/"))
            for match in COMMENT_OR_LITERAL.finditer(text)
        ]
    else:
        spans = []

    for start, end, is_for_users in spans:
        for match in CITATION.finditer(text, start, end):
            for label in re.findall(LABEL, match[0]):
                if label not in NOT_LABELS:
                    yield text.count("\n", 0, match.start()) + 1, label, is_for_users


def rule_labels(files):
    """Checks 9 and 10: yields (path, line number, what)."""
    texts = {path: files[path].decode("utf-8", "replace") for path in sorted(files) if not path.startswith(NOT_TEXT)}
    places, homes = {}, {}  # the file of each label, and of each prefix
    for path, number, label, has_name in wordings(texts):
        prefix = prefix_of(label)
        home = homes.setdefault(prefix, path)
        if not has_name:
            yield path, number, f"rule {label} has no short name; write **{label} short-name**"
        elif label in places:
            yield path, number, f"{places[label]} words rule {label}, too; cite that rule, or take another label"
        elif home != path:
            yield path, number, f"the {prefix} rules are in {home}; move {label} there, or take another prefix"
        places[label] = path

    otherwise = "If it is no label, add it to NOT_LABELS in tests/include_table.py"
    for path, text in texts.items():
        for number, label, is_for_users in citations(path, text):
            if is_for_users and label in places:
                yield path, number, f"a user would meet the label {label}; say what the rule means here. {otherwise}"
            elif not is_for_users and label not in places and prefix_of(label) in homes:
                yield path, number, f"no README words a rule {label}; cite a rule that exists. {otherwise}"


def check(files):
    """files: {path: bytes}. The violations as printed, in order."""
    found = []
    known = {path.split("/")[0] for path in files} | {"lockstep"}
    for path in sorted(files):
        if path.startswith(NOT_TEXT):
            continue
        found += [f"{path}:{number}: {what}" for number, what in text_rules(path, files[path])]
        if path.endswith((".c", ".cc", ".h")):
            text = files[path].decode("utf-8", "replace")
            found += [f"{path}:{number}: {what}" for number, what in includes(path, text, known)]
    found += [f"{path}:{number}: {what}" for path, number, what in same_names(files)]
    found += [f"docs/tour.md:{number}: {what}" for number, what in tour(files)]
    found += [f"{path}:{number}: {what}" for path, number, what in rule_labels(files)]
    present = {folder.split("/")[0] for folder in FOLDERS} & known - {"clients"}
    present |= {f"extensions/{name}" for name in EXTENSIONS if f"extensions/{name}/meson.build" in files}
    for folder in sorted(present):
        if f"{folder}/README.md" not in files:
            found.append(
                f"{folder}/README.md:1: is missing; say what lives in the folder, its words, rules and failures"
            )
    return found


def read_tree():
    """Every file that is or would be committed; without git, all but what is built."""
    git = [
        "git",
        "-c",
        f"safe.directory={ROOT}",
        "-C",
        ROOT,
        "ls-files",
        "-z",
        "--cached",
        "--others",
        "--exclude-standard",
    ]
    try:
        names = subprocess.run(git, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, check=True).stdout
        paths = [os.fsdecode(name) for name in names.split(b"\0") if name]
    except (OSError, subprocess.CalledProcessError):
        paths = []
        for folder, below, names in os.walk(ROOT):
            below[:] = [b for b in below if b not in (".git", "build", "install", "node_modules", "__pycache__")]
            if os.path.basename(folder) == "subprojects":
                below.clear()
            paths += [os.path.relpath(os.path.join(folder, name), ROOT) for name in names]
    files = {}
    for path in paths:
        full = os.path.join(ROOT, path)
        if os.path.isfile(full) and not os.path.islink(full):
            with open(full, "rb") as file:
                files[path] = file.read()
    return files


def self_test():
    """A clean small tree passes; each violation put into it is found, and nothing else."""
    spdx = "/* SPDX-License-Identifier: Apache-2.0 */\n"
    clean = {f"{folder.split('/')[0]}/README.md": "what lives here\n" for folder in FOLDERS}
    clean |= {f"extensions/{name}/README.md": "what lives here\n" for name in EXTENSIONS}
    for path, lines in {
        "extensions/sql/runtime/call.c": '#include "extensions/common/shared.h"\n#include "lockstep/sql.h"\n',
        "extensions/sql/cli/import.c": '#include "cli/common/cli.h"\n',
        "extensions/sql/tests/test_a.c": '#include "extensions/sql/runtime/format.h"\n#include <check.h>\n',
        "raft/raft.c": (
            '#include "raft/raft.h"\n#include "base/ids.h"\n#include "lockstep/errors.h"\n#include <stdint.h>\n'
        ),
        "server/loop/loop.c": (
            '#include "server/node/node.h"\n#include <uv.h>\n#include <pthread.h>\n#include "storage/disk.h"\n'
        ),
        "server/node/node.c": '#include "transport/transport.h"\n#include <string.h>\n',
        "server/node/apply/machine.c": (
            '#include "server/node/common/common.h"\n#include "server/node/replication/replication.h"\n'
        ),
        "storage/kv.c": '#include "proto/log/entry.h"\n#include <lmdb.h>\n#include <sys/uio.h>\n',
        "sdk/include/lockstep/machine.h": '#include "lockstep/errors.h"\n#include <stdint.h>\n',
        "statemachine/machines/kv.c": '#include "lockstep/machine.h"\n#include <string.h>\n',
        "statemachine/runner/loader/plugin.c": "#include <dlfcn.h>\n",
        "examples/own/own.c": "#include <lockstep/machine.h>\n",
        "tests/unit/raft/test_log.c": '#include "raft/log.h"\n#include <check.h>\n',
    }.items():
        clean[path] = spdx + lines
    violations = [
        ("raft/a.c", '#include "storage/log/ring.h"', "raft/ may not include"),
        ("raft/a.c", '#  include "server/node/node.h"', "raft/ may not include"),
        ("raft/a.c", "#include <time.h>", "reaches outside"),
        ("raft/a.c", "#include <stdlib.h>", "reaches outside"),
        ("base/a.c", '#include "raft/raft.h"', "base/ may not include"),
        ("storage/a.c", '#include "proto/frame.h"', "storage/ may not include"),
        ("storage/a.c", '#include "ring.h"', "not written from the root"),
        ("transport/a.c", '#include "storage/log/journal.h"', "transport/ may not include"),
        ("transport/a.c", '#include "raft/raft.h"', "transport/ may not include"),
        ("statemachine/a.c", '#include "server/node/node.h"', "statemachine/ may not include"),
        ("statemachine/machines/a.c", '#include "base/assert.h"', "machines/ may not include"),
        ("statemachine/machines/a.c", "#include <pthread.h>", "a machine is deterministic"),
        ("sdk/include/lockstep/a.h", '#include "base/ids.h"', "may not include"),
        ("clients/c/a.c", '#include "server/node/node.h"', "clients/c/ may not include"),
        ("clients/c/a.c", "#include <uv.h>", "<uv.h> lives in"),
        ("kit/testing/a.c", '#include "cli/common/cli.h"', "kit/testing/ may not include"),
        ("kit/harness/a.c", '#include "kit/testing/script.h"', "kit/harness/ may not include"),
        ("kit/sim/a.c", '#include "tests/support/unit.h"', "kit/sim/ may not include"),
        ("server/shards/a.c", '#include "cli/common/cli.h"', "server/shards/ may not include"),
        ("tests/model/a.c", '#include "cli/common/cli.h"', "only tests of the command line"),
        ("cli/a.c", "#include <uv.h>", "<uv.h> lives in"),
        ("cli/common/a.c", '#include "cli/kit/check.h"', "cli/common/ may not include"),
        ("server/a.c", "#include <nghttp2/nghttp2.h>", "lives in proto/"),
        ("server/a.c", "#include <lmdb.h>", "lives in storage/"),
        ("server/a.c", '#include "clients/c/client.h"', "server/ may not include"),
        ("server/node/a.c", "#include <uv.h>", "run by the simulator too"),
        ("server/node/apply/a.c", "#include <uv.h>", "run by the simulator too"),
        ("server/node/common/a.c", '#include "server/node/replication/replication.h"', "common/ may not include"),
        ("server/node/replication/a.c", '#include "server/node/apply/apply.h"', "replication/ may not include"),
        ("server/node/apply/a.c", '#include "server/node/requests/requests.h"', "apply/ may not include"),
        ("server/node/requests/a.c", '#include "server/node/membership/membership.h"', "requests/ may not include"),
        ("server/node/membership/a.c", '#include "server/node/health/overview.h"', "membership/ may not include"),
        ("server/node/health/a.c", '#include "server/node/layers.h"', "health/ may not include"),
        ("server/node/node.h", "#include <pthread.h>", "run by the simulator too"),
        ("statemachine/runner/runner.c", "#include <dlfcn.h>", "lives in statemachine/runner/loader/plugin.c"),
        ("proto/a.c", "#include <check.h>", "lives in tests/"),
        ("proto/a.c", "#include <zlib.h>", "a library without a home"),
        ("examples/a/a.c", '#include "base/ids.h"', "examples/ may not include"),
        ("tests/unit/a.c", '#include "unit/b.h"', "not written from the root"),
        ("cli/a.c", '#include "extensions/etcd/cli/bolt.h"', "must stay removable"),
        ("cli/data/a.c", '#include "extensions/common/shared.h"', "must stay removable"),
        ("tests/unit/a.c", '#include "extensions/entities/runtime/entities.h"', "must stay removable"),
        ("examples/a/a.c", "#include <lockstep/sql.h>", "must stay removable"),
        ("extensions/sql/runtime/a.c", '#include "extensions/typescript/script.h"', "must stay removable"),
        ("extensions/etcd/tests/a.c", '#include "extensions/sql/runtime/format.h"', "must stay removable"),
        ("extensions/common/a.c", '#include "extensions/sql/runtime/format.h"', "must stay removable"),
        ("extensions/etcd/machine/a.c", "#include <pthread.h>", "a machine is deterministic"),
        ("extensions/sql/templates/a.c", '#include "base/ids.h"', "examples/ may not include"),
        ("elsewhere/a.c", "#include <stdint.h>", "lies in no folder of the table"),
        ("base/a.c", "int a; /* TO" + "DO */", "work left for later"),
        ("base/README.md", "see /ho" + "me/me/x", "a path of one machine"),
        ("base/a.c", "int a; ", "blanks at its end"),
        ("base/a.c", "int a;\r", "CR LF"),
        ("base/a.c", "\tint a;", "a tab"),
    ]
    assert check(encoded(clean)) == [], check(encoded(clean))
    for path, line, expected in violations:
        found = check(encoded({**clean, path: spdx + line + "\n"}))
        assert found and all(expected in f for f in found), f"{path}: {line!r}: {found}"
    ruled = {
        **clean,
        "raft/README.md": "- **R1 one**\n",
        "proto/README.md": "- **S1 one**\n- **S3 three**\n",
        "transport/README.md": "- **P1\n  wrapped**\n",
        "raft/b.c": spdx + "/* R1: the reason (R1, S1) */\n",
        # Ordinary English, of which some words look like labels.
        "base/README.md": "- **S3 buckets** Register R9 holds the tail latency (P99).\n",
        "base/b.c": spdx + '/* P99: it is in R9, whose birthday it is. */ char *text = "S3: not found";\n',
        "docs/b.md": "- **R1** A P1 incident in object storage (S3) is in quarter (Q1) or room (R9).\n",
    }
    assert check(encoded(ruled)) == [], check(encoded(ruled))
    others = [
        ({**clean, "base/README.md": "- **R1** text\n"}, "has no short name"),
        ({**ruled, "base/README.md": "- **R1 other**\n"}, "base/README.md words rule R1, too"),
        ({**ruled, "storage/README.md": "- **R4 other**\n"}, "storage/README.md:1: the R rules are in raft/README.md"),
        (
            {**clean, "base/README.md": "- **T1 one**\n", "tests/scenarios.md": "| T1 | bug |\n| T1 |  |\n"},
            "words rule T1, too",
        ),
        *(
            ({**ruled, "raft/a.c": spdx + f"/* {citation} */\n"}, "raft/a.c:2: no README words a rule R4")
            for citation in ("R4: why", "R1, R4: why", "why (R4)", "why (R1, R4)", "Rules: R1 one-name; R4 other-name")
        ),
        ({**ruled, "base/README.md": "see rule R4\n"}, "no README words a rule R4"),
        (
            {**ruled, "cli/a.c": spdx + 'char quote = \'"\', *text = "refused (R1)";\n'},
            "cli/a.c:2: a user would meet the label R1",
        ),
        *(
            ({**ruled, path: spdx + "/* why (R1) */\n"}, f"{path}:2: a user would meet the label R1")
            for path in (
                "docs/a.md",
                "tools/dist/a.yml",
                "extensions/sql/docs/a.md",
                "examples/a.c",
                "sdk/include/lockstep/a.h",
                "proto/a.proto",
                "server/a.html",
                "README.md",
            )
        ),
        ({**clean, "base/a.c": "int a;\n"}, "no licence line"),
        ({**clean, "base/a.md": "no end"}, "the last line has no end"),
        ({path: text for path, text in clean.items() if path != "raft/README.md"}, "raft/README.md:1: is missing"),
        ({**clean, "docs/tour.md": "`raft/raft.c` `no_such()`\n"}, "there is no function no_such()"),
        ({**clean, "docs/tour.md": "`raft/none.c`\n"}, "there is no raft/none.c"),
        (
            {**clean, "base/a.c": spdx + "void f(int a)\n{\n}\n", "raft/a.c": spdx + "static int f(void)\n{\n}\n"},
            "raft/a.c:2: base/a.c has",
        ),
    ]
    for files, expected in others:
        found = check(encoded(files))
        assert len(found) == 1 and expected in found[0], found
    assert "not UTF-8" in check({**encoded(clean), "base/a.bin": b"\xff\xfe"})[0]
    assert "NUL" in check({**encoded(clean), "base/a.bin": b"a\0"})[0]
    return len(violations) + len(others) + 2


def encoded(files):
    return {path: text.encode() for path, text in files.items()}


def main():
    bites = self_test()
    files = read_tree()
    found = check(files)
    for violation in found:
        print(violation)
    print(f"include table: {len(files)} files, {len(found)} violations; {bites} planted ones were found")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
