#!/bin/sh
# SPDX-License-Identifier: Apache-2.0
# toolchain.sh - makes GCC 16, CMake 4.4 and Node.js 26 the defaults of a disposable host, such as a container in CI.
# They come from conda-forge, into /opt/toolchain. Needs root and micromamba.
set -eu
prefix=/opt/toolchain

micromamba create --yes --quiet --root-prefix /opt/toolchain-cache --prefix "$prefix" \
    --override-channels --channel conda-forge gcc=16 gxx=16 cmake=4.4 nodejs=26

for tool in cmake ctest node npm npx gcc-ar; do ln -sf "$prefix/bin/$tool" /usr/local/bin; done

# The compilers use the host's headers and libraries, instead of those that come with them.
for tool in gcc g++ cc c++; do
    printf '#!/bin/sh\nexec %s --sysroot=/ "$@"\n' "$prefix/bin/$tool" >"/usr/local/bin/$tool"
    chmod +x "/usr/local/bin/$tool"
done

# Their programs need the compiler's own runtime libraries, but none of the others from conda-forge.
mkdir -p "$prefix/runtime"
for library in stdc++ gcc_s asan tsan ubsan; do cp -L "$prefix/lib/lib$library.so".* "$prefix/runtime"; done
echo "$prefix/runtime" >/etc/ld.so.conf.d/00-toolchain.conf
ldconfig
