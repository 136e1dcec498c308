# SPDX-License-Identifier: Apache-2.0
"""A text in the forms in which people save it. In a sample, "·" is a space that could also be a tab."""

from collections.abc import Callable

CHANGES: dict[str, Callable[[str], str]] = {
    "tabs": lambda text: text.replace("·", "\t"),
    "blank lines": lambda text: "\n \t\n" + text.replace("\n", "\n\n"),
    "no final newline": lambda text: text.rstrip("\n"),
    "CRLF": lambda text: text.replace("\n", "\r\n"),
    "a byte order mark": lambda text: "\ufeff" + text,
}


def clean(sample: str) -> bytes:
    return sample.replace("·", " ").encode()


def at_worst(sample: str) -> bytes:
    """With all changes together."""
    for change in CHANGES.values():
        sample = change(sample)
    return sample.encode()


def forms(sample: str) -> dict[str, bytes]:
    """With each change alone, and with all together."""
    return {name: clean(change(sample)) for name, change in CHANGES.items()} | {"all": at_worst(sample)}
