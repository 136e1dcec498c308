#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# embed.sh NAME FILE... - prints the C source of the list NAME, which holds these files; see embedded.h.
set -eu
echo '#include "cli/kit/embedded.h"'
printf 'const struct embedded_file %s[] = {\n' "$1"
shift
for file; do
    folder=$(realpath "${file%/*}")
    printf '{"%s", "%s", %d, (const char *)(const unsigned char[]){\n' "${folder##*/}" "${file##*/}" "$(wc -c <"$file")"
    # ccache may not know #embed, so the source has to change whenever the file does.
    printf '/* checksum %s */\n' "$(cksum <"$file")"
    printf '#embed "%s" suffix(,)\n0}},\n' "$folder/${file##*/}"
done
echo '{0}};'
