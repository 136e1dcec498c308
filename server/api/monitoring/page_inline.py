# SPDX-License-Identifier: Apache-2.0
"""page_inline.py PAGE STYLE SCRIPT: print the page with its style and its script inside, as a node serves it."""

import pathlib
import sys


def inline(page: str, reference: str, element: str) -> str:
    if page.count(reference) != 1:
        sys.exit(f"page_inline.py: the page must contain {reference} exactly once")
    return page.replace(reference, element)


def main() -> None:
    page, style, script = (pathlib.Path(path).read_text(encoding="utf-8") for path in sys.argv[1:])
    page = inline(page, '<link rel="stylesheet" href="page.css" />', f"<style>\n{style}</style>")
    page = inline(page, '<script type="module" src="page.js"></script>', f'<script type="module">\n{script}</script>')
    sys.stdout.buffer.write(page.encode())


main()
