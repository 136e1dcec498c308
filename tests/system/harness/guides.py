# SPDX-License-Identifier: Apache-2.0
"""The commands and files that a guide shows."""

import re

from harness import settings


def guide_blocks(guide, heading, language):
    """The blocks of code in a section of docs/GUIDE."""
    section = re.search(
        rf"^## {heading}\n(.*?)(?=^## |\Z)", (settings.SOURCE / "docs" / guide).read_text(), re.MULTILINE | re.DOTALL
    )[1]
    return re.findall(rf"^```{language}\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
