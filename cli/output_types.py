# SPDX-License-Identifier: Apache-2.0
"""output_types.py DESCRIPTOR_SET: prints a macro for each message of output.proto, for OUTPUT() in common/output.h.

protobuf-c names a struct Output__DeadLetter, but its descriptor output__dead_letter__descriptor. The C preprocessor
cannot derive one name from the other.
"""

import pathlib
import re
import sys

from google.protobuf.descriptor_pb2 import FileDescriptorSet

(file,) = FileDescriptorSet.FromString(pathlib.Path(sys.argv[1]).read_bytes()).file
for message in file.message_type:
    snake_case = re.sub(r"(?<!^)([A-Z])", r"_\1", message.name).lower()
    print(f"#define OUTPUT_TYPE_{message.name} output__{snake_case}__descriptor")
