# SPDX-License-Identifier: Apache-2.0
"""embed.py FILE NAME: print the C source of an array NAME that embeds FILE, and of its size NAME_bytes.

The source must be saved in the directory of FILE."""

import hashlib
import os
import sys

path, name = sys.argv[1:]

# ccache may not know #embed, so the source has to change whenever the file does.
with open(path, "rb") as file:
    checksum = hashlib.sha256(file.read()).hexdigest()

print(f"/* Made by proto/embed.py, from a file with the SHA-256 {checksum}. */")
print("#include <stddef.h>\n#include <stdint.h>")
print(f"extern const uint8_t {name}[];\nextern const size_t {name}_bytes;")
print(f'const uint8_t {name}[] = {{\n#embed "{os.path.basename(path)}"\n}};')
print(f"const size_t {name}_bytes = sizeof {name};")
