#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Installs the guides of the core and of the extensions in one directory, so that users find them in one place.

guides.py DIRECTORY   writes the guides to DIRECTORY/docs, and the files that they link to, to DIRECTORY/source

Under `meson install`, a relative DIRECTORY is below the prefix. Tests and notes for developers are not installed, so a
link to one becomes its text and its path.
"""

import os
import pathlib
import posixpath
import re
import shutil
import sys

TREE = pathlib.Path(__file__).resolve().parents[2]
LINK = re.compile(r"\[(?P<text>(?:[^][]|\[[^][]*\])*)\]\((?P<path>[\w./@-]+)(?P<anchor>#[^)]*)?\)")
GUIDES = ["README.md", "CHANGELOG.md", "SECURITY.md", "docs/*.*", "docs/tutorial/*.*", "extensions/*/docs/*.*"]
FOR_USERS = re.compile(r"(clients|sdk/include|sdk/rust|proto/lockstep|examples|extensions/\w+/examples)/|.*\.proto$")


def installed(path: str) -> str:
    if any(pathlib.PurePath("/", path).match(f"/{pattern}") for pattern in GUIDES):
        return re.sub(r"^extensions/\w+/docs/", "docs/", path)
    return f"source/{path}"


def is_installed(path: str) -> bool:
    is_guide = not installed(path).startswith("source/")
    return (is_guide or FOR_USERS.match(path) is not None) and (TREE / path).is_file()


def relink(path: str, text: str, targets: list[str]) -> str:
    """path: where the text is in the source tree. The files that it links to are appended to `targets`."""

    def replace(link: re.Match[str]) -> str:
        target = posixpath.normpath(posixpath.join(posixpath.dirname(path), link["path"]))
        if not is_installed(target):
            return f"{link['text']} (`{target}` in the source tree)"

        targets.append(target)
        relative = posixpath.relpath(installed(target), posixpath.dirname(installed(path)) or ".")
        return f"[{link['text']}]({relative}{link['anchor'] or ''})"

    # Code such as `handlers[i](call)` is no link.
    parts = re.split(r"(?ms)(^ *```.*?^ *```$)", text)
    parts[::2] = [LINK.sub(replace, prose) for prose in parts[::2]]
    return "".join(parts)


def main() -> None:
    directory = pathlib.Path(os.environ.get("MESON_INSTALL_DESTDIR_PREFIX", "."), sys.argv[1])
    pending = [file.relative_to(TREE).as_posix() for pattern in GUIDES for file in TREE.glob(pattern)]
    done = set()

    while pending:
        path = pending.pop()
        if path in done:
            continue
        done.add(path)

        file = directory / installed(path)
        file.parent.mkdir(parents=True, exist_ok=True)
        if file.suffix == ".md":
            file.write_text(relink(path, (TREE / path).read_text(encoding="utf-8"), pending), encoding="utf-8")
        else:
            shutil.copyfile(TREE / path, file)


if __name__ == "__main__":
    main()
