# SPDX-License-Identifier: Apache-2.0
# Writes the bytes of the file INPUT to the file OUTPUT as an array initializer: 0x0a,0x1f,...
file(READ "${INPUT}" hex HEX)
string(REGEX REPLACE "(..)" "0x\\1," initializer "${hex}")
file(WRITE "${OUTPUT}" "${initializer}\n")
