#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Cross-builds lockstep for arm64 in build/arm64, and runs it under qemu-user. Needs Debian, but not root.
#   arm64.sh build [TARGET...]   builds these targets, or everything including the tests
#   arm64.sh run COMMAND...      runs a command that may start arm64 binaries
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

build=build/arm64
sysroot=$PWD/build/arm64-sysroot

# The arm64 libraries are only unpacked, so the host's package database stays unchanged.
create_sysroot() {
    local codename
    local packages=(libc6-dev libstdc++-12-dev libuv1-dev liblmdb-dev libnghttp2-dev libprotobuf-c-dev libprotobuf-dev
        libisal-dev libxxhash-dev libzstd-dev libseccomp-dev libssl-dev check)

    # Without this package, meson.build compiles llhttp from the host's sources.
    if pkg-config --exists libllhttp; then packages+=(libllhttp-dev); fi

    codename=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
    rm -rf "$sysroot.partial"
    mkdir -p build
    mmdebstrap --mode=chrootless --variant=extract --architectures=arm64 --include="${packages[*]}" \
        "$codename" "$sysroot.partial"

    # With a merged /usr, no library package provides /lib, where binaries expect the dynamic loader.
    [ -e "$sysroot.partial/lib" ] || ln -s usr/lib "$sysroot.partial/lib"

    # An absolute link, such as libm.so, would lead out of the sysroot.
    find "$sysroot.partial" -lname '/*' -printf "$sysroot%l\0%p\0" | xargs -0 -r -n 2 ln -sfn
    mv "$sysroot.partial" "$sysroot"
}

configure() {
    cat >"$sysroot/cross.ini" <<END
[binaries]
c = ['clang-22', '--target=aarch64-linux-gnu', '--sysroot=$sysroot']
cpp = ['clang++-22', '--target=aarch64-linux-gnu', '--sysroot=$sysroot']
ar = 'aarch64-linux-gnu-ar'
strip = 'aarch64-linux-gnu-strip'
pkgconfig = 'pkg-config'
exe_wrapper = ['qemu-aarch64-static', '-L', '$sysroot']

[properties]
sys_root = '$sysroot'
pkg_config_libdir = '$sysroot/usr/lib/aarch64-linux-gnu/pkgconfig'

[host_machine]
system = 'linux'
cpu_family = 'aarch64'
cpu = 'aarch64'
endian = 'little'
END
    meson setup --cross-file "$sysroot/cross.ini" -Dtests=enabled -Dwerror=true -Doptimization=1 -Ddebug=false "$build"
}

# A node starts child processes, so the kernel itself must pass arm64 binaries to qemu. Installing qemu-user-static
# arranges that, except in a container. There, qemu is registered in a private namespace (Linux 6.7 or later).
run() {
    export QEMU_LD_PREFIX=$sysroot

    # qemu does not pass sock_diag on to the kernel, so a node cannot tell the users of its clients.
    export LOCKSTEP_ALLOW_USERS='*'

    # qemu 7 cannot create a shared mapping larger than the host's memory. A node sizes LMDB's map by this limit.
    ulimit -v $((16 << 20))

    if [ -e /proc/sys/fs/binfmt_misc/qemu-aarch64 ]; then exec "$@"; fi

    exec unshare --map-root-user --mount sh -ec '
        mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
        cat /usr/lib/binfmt.d/qemu-aarch64.conf >/proc/sys/fs/binfmt_misc/register
        exec "$@"' sh "$@"
}

case ${1:-} in
build)
    [ -d "$sysroot" ] || create_sysroot
    [ -f "$build/build.ninja" ] || configure
    ninja -C "$build" -j "$(nproc)" "${@:2}"
    ;;
run) run "${@:2}" ;;
*)
    echo "usage: tests/arm64.sh build [TARGET...] | run COMMAND..." >&2
    exit 2
    ;;
esac
