#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# embed.sh NAME FILE... - prints the C source of the list NAME, which holds these files; see embedded.h.
set -eu
printf '#include "cli/kit/embedded.h"\n#pragma GCC diagnostic ignored "-Woverlength-strings"\n'
printf 'const struct embedded_file %s[] = {\n' "$1"
shift
for file; do
    printf '{"%s", "%s", %d,\n' "$(basename "$(realpath "${file%/*}")")" "${file##*/}" "$(wc -c <"$file")"
    od -An -v -to1 -w64 "$file" | tr ' ' '\134' | sed 's/.*/"&"/'
    echo '},'
done
echo '{0}};'
