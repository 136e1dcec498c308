# SPDX-License-Identifier: Apache-2.0
"""page_policy.py PAGE: print a C header with the hashes by which browsers accept the page's script and style (F17)."""

import base64
import hashlib
import pathlib
import re
import sys

page = pathlib.Path(sys.argv[1]).read_text(encoding="utf-8")
print("/* Made by server/api/monitoring/page_policy.py. */")
for tag in ("script", "style"):
    (content,) = re.findall(f"<{tag}[^>]*>(.*?)</{tag}>", page, re.DOTALL)
    digest = base64.b64encode(hashlib.sha256(content.encode()).digest()).decode()
    print(f"#define PAGE_{tag.upper()}_HASH \"'sha256-{digest}'\"")
