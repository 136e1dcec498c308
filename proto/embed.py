# SPDX-License-Identifier: Apache-2.0
"""embed.py FILE NAME: print the C source of an array NAME that embeds FILE, and of its size NAME_bytes."""

import os
import sys

path, name = sys.argv[1:]
print("/* Made by proto/embed.py. */")
print("#include <stddef.h>\n#include <stdint.h>")
print(f"extern const uint8_t {name}[];\nextern const size_t {name}_bytes;")
print(f'const uint8_t {name}[] = {{\n#embed "{os.path.abspath(path)}"\n}};')
print(f"const size_t {name}_bytes = sizeof {name};")
