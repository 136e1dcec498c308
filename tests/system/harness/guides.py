# SPDX-License-Identifier: Apache-2.0
"""The commands and files that a guide shows."""

import re

from harness import settings


def guide_blocks(guide, heading, language):
    """The blocks of code in a section or a subsection of docs/GUIDE."""
    text = (settings.SOURCE / "docs" / guide).read_text()
    section = re.search(rf"^(###?) {heading}\n(.*?)(?=^## |^\1 |\Z)", text, re.MULTILINE | re.DOTALL)[2]
    return re.findall(rf"^```{language}\n(.*?)^```", section, re.MULTILINE | re.DOTALL)
