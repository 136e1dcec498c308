#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# embed.sh NAME FILE... - prints the C source of the list NAME, which holds these files; see embedded.h.
set -eu
printf '#include "cli/kit/embedded.h"\nconst struct embedded_file %s[] = {\n' "$1"
shift
for file; do
    printf '{"%s", "%s", (const char *)(const unsigned char[]){\n' "$(basename "$(realpath "${file%/*}")")" "${file##*/}"
    od -An -v -tu1 "$file" | sed 's/[0-9][0-9]*/&,/g'
    echo '0}},'
done
echo '{0}};'
