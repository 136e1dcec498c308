#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# tidy.sh FILE - runs clang-tidy on a C or C++ source or header. Run it from the root of the tree, after a build.
#
# The flags are fixed, because the compilation database of a unity build omits most sources, and examples and test
# plugins are in no build at all. If meson.build gives your file a further macro or directory, add it here.
set -eu
file=$1

case $file in
*.c | *.h) flags=(-xc -std=gnu23 -fms-extensions -Wno-microsoft-anon-tag) ;;
*) flags=(-xc++ -std=gnu++23) ;;
esac

flags+=(-D_GNU_SOURCE -DLOCKSTEP_HAS_SQL -DLOCKSTEP_HAVE_ISAL -DVERSION=1 -DINDEX=1)
for macro in LOCKSTEP_VERSION LOCKSTEP_MACHINES_DIRECTORY SOURCE BUILD; do flags+=("-D$macro=\"\""); done

flags+=(-I. -Isdk/include -Iextensions/sql/include -idirafter /usr/share/include/llhttp)
for generated in . proto "${file%/*}" extensions/typescript/runtime/quickjs; do
    flags+=(-isystem "build/$generated")
done

# A service includes files that `lockstep machine build` generates from the .proto files beside it.
if grep -qE '^#include "(descriptors\.inc|[^/]+\.pb(-c)?\.h)"' "$file"; then
    stubs=$(mktemp -d)
    trap 'rm -rf "$stubs"' EXIT
    cp "${file%/*}"/*.proto "$stubs"

    if [ "${flags[0]}" = -xc ]; then
        # In C, strings are bytes and no field is optional; see cli/kit/descriptor_filter.c.
        sed -i -E 's/\boptional //; s/\bstring( +\w+ *=)/bytes\1/g' "$stubs"/*.proto
        outputs=("--c_out=$stubs")
    else
        outputs=("--cpp_out=$stubs" "--grpc_out=$stubs" "--plugin=protoc-gen-grpc=$(command -v grpc_cpp_plugin)")
    fi

    for proto in "$stubs"/*.proto; do protoc -I"$stubs" -I/usr/include "${outputs[@]}" "$proto"; done
    echo 0, >"$stubs/descriptors.inc"
    flags+=(-isystem "$stubs")
fi

# The analyser follows fewer paths through each function than by default, because they take most of the time.
flags+=(-Xclang -analyzer-config -Xclang max-nodes=25000)

# The analyser does not know the builtin behind C23's va_start(), and would take every va_list for uninitialised.
flags+=(-D__builtin_c23_va_start=__builtin_va_start)

# Otherwise clang prints how many warnings it has found in other files, although they do not count.
flags+=(-fno-caret-diagnostics)

# Every version has other checks. This one is in Debian 12 and 13.
clang-tidy-22 --quiet "$file" -- "${flags[@]}"
