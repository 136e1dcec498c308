#!/usr/bin/python3
# SPDX-License-Identifier: Apache-2.0
"""Builds the documentation site in BUILD/site/html, and fails on any broken link. Usage: build.py BUILD

The pages are written for the repository. MkDocs gets a copy whose root has the guides of docs/ and of the extensions.
Every other file that a page links to is a page under source/.
"""

import html.parser
import json
import pathlib
import posixpath
import re
import shutil
import subprocess
import sys
import textwrap
import urllib.parse

import reference

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
HOME = "docs/site/home.md"
INDEX = "docs/README.md"
RENAMED = {HOME: "index.md", INDEX: "contents.md"}
HOME_SETTINGS = b"---\nhide: [navigation, toc]\n---\n"
PICTURES = (".png", ".svg")

# Code is matched too, so that `handlers[0](x)` in an example is not taken for a link.
CODE_OR_LINK = re.compile(r"^ *```.*?^ *```|`[^`]*`|\]\((?![a-z]+:)(?P<target>[^)#\s]+)", re.MULTILINE | re.DOTALL)
TAB = re.compile(r"^(?P<fence>```\w+\n)// (?P<label>C\+\+|Rust|Go)\n(?P<rest>.*?^```\n)", re.MULTILINE | re.DOTALL)


def resolve(path, target):
    """The file that a link in `path` means, relative to the root. A directory stands for its README, if it has one."""
    resolved = posixpath.normpath(posixpath.join(posixpath.dirname(path), target))
    if not (ROOT / resolved).exists():
        sys.exit(f"{path}: broken link to {target}")

    readme = posixpath.normpath(f"{resolved}/README.md")
    return readme if (ROOT / readme).exists() else resolved


def page_of(path):
    """Where a file of the repository appears in the site."""
    if path in RENAMED:
        return RENAMED[path]
    if guide := re.fullmatch(r"(?:extensions/\w+/)?docs/((?:tutorial/)?[^/]+)", path):
        return guide[1]

    page = f"source/{path}".replace("/.", "/_")  # MkDocs ignores hidden files
    return page if path.endswith((".md", *PICTURES)) else f"{page}.source.md"


def with_tabs(text: str) -> str:
    """A block of code whose first line names its language becomes a tab. MkDocs groups adjacent tabs."""
    return TAB.sub(lambda tab: f'=== "{tab["label"]}"\n\n' + textwrap.indent(tab["fence"] + tab["rest"], "    "), text)


def as_markdown(path):
    file = ROOT / path
    if file.is_dir():
        names = sorted(child.name for child in file.iterdir() if child.is_file())
        return f"# {path}\n\n" + "".join(f"- [{name}]({file.name}/{name})\n" for name in names)

    text = file.read_text(encoding="utf-8")
    if file.suffix == ".md":
        return text
    return f"# {path}\n\n````{file.suffix.lstrip('.')}\n{text}````\n"


def relink(path, text):
    """Returns the text with the links that the site needs, and the files that it links to."""
    targets = []

    def replace(match):
        if match["target"] is None:
            return match[0]
        targets.append(resolve(path, match["target"]))
        return "](" + posixpath.relpath(page_of(targets[-1]), posixpath.dirname(page_of(path)) or ".")

    return CODE_OR_LINK.sub(replace, text), targets


def collect_pages():
    """Returns {page: bytes} for everything that can be reached from the home page."""
    pages = {}
    pending = [HOME]

    while pending:
        path = pending.pop()
        if page_of(path) in pages:
            continue
        if path.endswith(PICTURES):
            pages[page_of(path)] = (ROOT / path).read_bytes()
            continue

        text = as_markdown(path)
        if path.endswith(".md") or (ROOT / path).is_dir():
            text, targets = relink(path, text)
            text = with_tabs(text)
            pending += targets
        pages[page_of(path)] = text.encode()

    return pages


def add_reference(pages, binary):
    """Adds the generated pages, and lists them in the index."""
    listing = ""
    for page, title, description, text in reference.generate(binary):
        pages[page] = text.encode()
        listing += f"- [{title}]({page}): {description}\n"

    index = page_of(INDEX)
    before, heading, after = pages[index].partition(b"### Interfaces\n\n")
    assert heading, f"{INDEX} has no place for the generated pages"
    pages[index] = before + heading + listing.encode() + after


def navigation(text, marker="##"):
    """The pages that a part of the index lists, followed by a section for each of its headings."""
    listing, *sections = text.split(f"\n{marker} ")
    entries = [{title: page} for title, page in re.findall(r"^- +\[(.+?)\]\((.+?)\)", listing, re.MULTILINE)]

    for section in sections:
        heading, _, body = section.partition("\n")
        entries.append({heading: navigation(body, f"{marker}#")})
    return entries


def limit_search(site):
    """Source listings and notes on the tests would crowd the guides out of the search results."""
    file = site / "search/search_index.json"
    index = json.loads(file.read_text(encoding="utf-8"))
    unwanted = re.compile(r"\.source\.html|^source/(extensions/\w+/)?tests/")
    index["docs"] = [doc for doc in index["docs"] if not unwanted.search(doc["location"])]
    file.write_text(json.dumps(index), encoding="utf-8")


class Page(html.parser.HTMLParser):
    """The anchors and the links of an HTML page."""

    def __init__(self, text):
        super().__init__()
        self.anchors = {""}
        self.links = set()
        self.feed(text)

    def handle_starttag(self, tag, attrs):
        for name, value in attrs:
            if name == "id":
                self.anchors.add(value)
            elif name in ("href", "src"):
                self.links.add(value)


def broken_links(site):
    """Yields each link whose file or anchor is missing. site: {path: Page}. Debian 12's MkDocs ignores anchors."""
    for path, page in site.items():
        for link in sorted(page.links):
            url = urllib.parse.urlsplit(urllib.parse.unquote(link))
            if url.scheme:
                continue

            target = posixpath.normpath(posixpath.join("/", posixpath.dirname(path), url.path)) if url.path else path
            found = site.get(target.lstrip("/") or "index.html")
            if found is None or url.fragment not in found.anchors:
                yield f"{path}: broken link to {link}"


def check_links(directory):
    planted = {"a.html": Page('<a id="x" href="#x"><a href="a.html#y"><img src="b.png">')}
    assert len(list(broken_links(planted))) == 2

    site = {}
    for file in directory.rglob("*"):
        text = file.read_text(encoding="utf-8") if file.suffix == ".html" else ""
        site[file.relative_to(directory).as_posix()] = Page(text)

    if broken := list(broken_links(site)):
        sys.exit("\n".join(broken))


def main():
    build = pathlib.Path(sys.argv[1]).resolve()
    output = build / "site"

    pages = collect_pages()
    add_reference(pages, build / "lockstep")
    pages[page_of(HOME)] = HOME_SETTINGS + pages[page_of(HOME)]
    for name in ("site.css", "tabs.js"):
        pages[name] = (HERE / name).read_bytes()

    shutil.rmtree(output, ignore_errors=True)
    for page, content in pages.items():
        file = output / "pages" / page
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content)

    # JSON is valid YAML.
    config = {
        "INHERIT": str(HERE / "mkdocs.yml"),
        "docs_dir": "pages",
        "site_dir": "html",
        "nav": [{"Home": page_of(HOME)}, *navigation(pages[page_of(INDEX)].decode()), {"Contents": page_of(INDEX)}],
    }
    (output / "mkdocs.yml").write_text(json.dumps(config))
    if subprocess.run([sys.executable, "-m", "mkdocs", "build"], cwd=output, check=False).returncode != 0:
        sys.exit(1)

    limit_search(output / "html")
    check_links(output / "html")


if __name__ == "__main__":
    main()
