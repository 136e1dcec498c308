#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Installs the guides of the core and of the extensions in one directory, so that users find them in one place.

guides.py DIRECTORY   writes DIRECTORY/docs, and adjusts the links there and in the Markdown files of DIRECTORY
"""

import pathlib
import posixpath
import re
import shutil
import sys

TREE = pathlib.Path(__file__).resolve().parents[2]
LINK = re.compile(r"(?<=\]\()[\w./-]+\.(?:md|png|svg)(?=[#)])")


def installed(path):
    return re.sub(r"^extensions/\w+/docs/", "docs/", path)


def relink(path, text):
    """path: where the text is in the source tree."""

    def replace(match):
        target = posixpath.normpath(posixpath.join(posixpath.dirname(path), match[0]))
        return posixpath.relpath(installed(target), posixpath.dirname(installed(path)) or ".")

    return LINK.sub(replace, text)


def main():
    directory = pathlib.Path(sys.argv[1])
    paths = [file.name for file in directory.glob("*.md")]

    (directory / "docs/tutorial").mkdir(parents=True)
    for file in [*TREE.glob("docs/*.*"), *TREE.glob("docs/tutorial/*.*"), *TREE.glob("extensions/*/docs/*.*")]:
        path = file.relative_to(TREE).as_posix()
        shutil.copyfile(file, directory / installed(path))
        if file.suffix == ".md":
            paths.append(path)

    for path in paths:
        file = directory / installed(path)
        file.write_text(relink(path, file.read_text(encoding="utf-8")), encoding="utf-8")


if __name__ == "__main__":
    main()
