#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Checks the Markdown files of the tree.

  1. Each relative link leads to a file or a folder, and its anchor to a heading.
     A link into an extension that was removed is not checked.
  2. docs/README.md links to every guide in docs/ and in extensions/NAME/docs/.
  3. The C code in README.md is a verbatim part of EXAMPLE, which the tests build and run.
  4. A link such as [`part_of_a_name`](test_file.py) names a test in that file.
  5. A guide's blocks of code that begin with `// C++`, `// Rust` and `// Go` come as such a group of three. Each of
     their paragraphs is a part of that language's file in TABS, which the tests build and run.

Prints `file:line: what` for each violation and exits with 1. First it proves that it finds planted violations.
"""

import os
import pathlib
import posixpath
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parents[1]
INDEX = "docs/README.md"
EXAMPLE = "examples/seats/seats.c"
TABS = {
    "C++": "examples/users/users.cpp",
    "Rust": "examples/users/rust/users.rs",
    "Go": "extensions/go/examples/users/users.go",
}
GUIDE = re.compile(r"(extensions/\w+/)?docs/(tutorial/)?[^/]+")
EXTENSION = re.compile(r"extensions/(common|entities|typescript|sql|etcd|go)(?=/|$)|extensions(?=/README.md$)")

FENCED = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)
CODE = re.compile(r"`[^`\n]*`")
LINK = re.compile(r"\]\((?![a-z]+:)([^)#\s]*)(?:#([^)\s]*))?\)")
TEST_LINK = re.compile(r"\[`(\w+)`\]\(([^)]*test_\w+\.py)\)")
TAB = re.compile(r"^```\w+\n// (C\+\+|Rust|Go)\n(.*?)^```", re.MULTILINE | re.DOTALL)


def without(pattern, text):
    """Remove the matches, but keep the line numbers."""
    return pattern.sub(lambda match: "\n" * match[0].count("\n"), text)


def anchors(text):
    """The anchors that GitHub makes of the headings."""
    headings = re.findall(r"(?m)^#+ (.*)", without(FENCED, text))
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def links(path, text):
    """Yields (line number, target from the tree's root, anchor)."""
    for number, line in enumerate(without(CODE, without(FENCED, text)).splitlines(), 1):
        for target, anchor in LINK.findall(line):
            yield (
                number,
                posixpath.normpath(posixpath.join(posixpath.dirname(path), target)) if target else path,
                anchor,
            )


def is_removed(target, tree):
    """Whether the target is in an extension that the tree does not have."""
    extension = EXTENSION.match(target)
    return extension is not None and f"{extension[0]}/README.md" not in tree


def unindented(code):
    return re.sub(r"(?m)^[ \t]+", "", code)


def check_tabs(path, tree):
    tabs = list(TAB.finditer(tree[path]))
    if [tab[1] for tab in tabs] != list(TABS) * (len(tabs) // len(TABS)):
        yield f"{path}:1: each group of tabs must have {', '.join(TABS)}"

    for tab in tabs:
        source = TABS[tab[1]]
        if is_removed(source, tree):
            continue
        if any(paragraph not in unindented(tree[source]) for paragraph in unindented(tab[2]).split("\n\n")):
            number = tree[path].count("\n", 0, tab.start()) + 1
            yield f"{path}:{number}: this code is not in {source}"


def check(tree):
    """tree: {path: text} of all files and folders; only Markdown, Python, EXAMPLE and TABS need their text.

    Yields the violations.
    """
    indexed = {target for _, target, _ in links(INDEX, tree[INDEX])}
    for path in sorted(path for path in tree if path.endswith(".md")):
        for number, target, anchor in links(path, tree[path]):
            if is_removed(target, tree):
                continue
            if target not in tree:
                yield f"{path}:{number}: there is no {target}"
            elif anchor and anchor not in anchors(tree[target]):
                yield f"{path}:{number}: {target} has no heading #{anchor}"
        for number, line in enumerate(tree[path].splitlines(), 1):
            for name, target in TEST_LINK.findall(line):
                file = posixpath.normpath(posixpath.join(posixpath.dirname(path), target))
                if not is_removed(file, tree) and not re.search(rf"def test_\w*{name}", tree.get(file, "")):
                    yield f"{path}:{number}: {target} has no test {name}"
        if GUIDE.fullmatch(path) and path != INDEX and path not in indexed:
            yield f"{path}:1: {INDEX} does not link to this guide"
        yield from check_tabs(path, tree)
    quotes = re.findall(r"```c\n(.*?)```", tree["README.md"], re.DOTALL)
    if not quotes or any(quote not in tree[EXAMPLE] for quote in quotes):
        yield f"README.md:1: the handler must be a copy from {EXAMPLE}"


def read_tree():
    tree = {}
    for folder, below, names in os.walk(ROOT):
        below[:] = [
            name
            for name in below
            if name not in (".git", "build", "install", "node_modules")
            and os.path.basename(folder) != "subprojects"
            and not os.path.exists(os.path.join(folder, name, "build.ninja"))
        ]
        for name in [".", *names]:
            file = pathlib.Path(folder, name)
            path = file.relative_to(ROOT).as_posix()
            needs_text = path.endswith((".md", ".py")) or path in (EXAMPLE, *TABS.values())
            tree[path] = file.read_text(encoding="utf-8") if needs_text else ""
    return tree


def self_test():
    """A small clean tree passes, and each planted violation is the only finding."""
    clean = {
        "README.md": "[a](docs/a.md#one-two) [site](https://example.org) `[code](none)`\n```c\nf[0](x);\n```\n",
        INDEX: "[a](a.md) [`works`](../test_a.py) [removed](../extensions/sql/docs/sql.md)\n",
        "extensions/etcd/README.md": "",
        "test_a.py": "def test_it_works():",
        "docs/a.md": "# One, `two`\n[up](../README.md) [here](#one-two)\n```\n# comment\n```\n",
        EXAMPLE: "int x;\nf[0](x);\n",
        "tabs.md": "".join(f"```x\n// {language}\nf();\n\nh();\n```\n" for language in TABS),
        TABS["C++"]: "f();\ng();\nh();\n",
        TABS["Rust"]: "    f();\n    h();\n",
    }
    planted = [
        ("docs/a.md", clean["docs/a.md"] + "![picture](b.png)\n", "docs/a.md:6: there is no docs/b.png"),
        (INDEX, "[a](a.md#comment)\n", "has no heading #comment"),
        ("test_a.py", "def test_renamed():", "has no test works"),
        ("docs/b.md", "text\n", "does not link to this guide"),
        ("extensions/etcd/docs/b.md", "text\n", "does not link to this guide"),
        ("extensions/sql/README.md", "", "there is no extensions/sql/docs/sql.md"),
        ("README.md", "no code\n", "must be a copy"),
        (EXAMPLE, "f[1](x);\n", "must be a copy"),
        (TABS["Rust"], "f();\n", "tabs.md:7: this code is not in"),
        ("tabs.md", "```cpp\n// C++\nf();\n```\n", "each group of tabs must have"),
    ]
    assert not list(check(clean)), list(check(clean))
    for path, text, expected in planted:
        found = list(check({**clean, path: text}))
        assert len(found) == 1 and expected in found[0], (path, text, found)
    return len(planted)


def main():
    planted = self_test()
    found = list(check(read_tree()))
    for violation in found:
        print(violation)
    print(f"links: {len(found)} violations; {planted} planted ones were found")
    return 1 if found else 0


sys.exit(main())
