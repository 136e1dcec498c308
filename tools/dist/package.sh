#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# package.sh DIRECTORY [debs] - builds the Debian packages and the container image; with "debs", only the packages.
# `./dev package` installs the tools and calls this script. The image needs root and Debian's servers, but no registry.
set -euo pipefail

tree=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
mkdir -p "$1"
out=$(cd "$1" && pwd)
work=$(mktemp -d "$out/work.XXXXXX")
trap 'rm -rf "$work"' EXIT
umask 022

tree_git() { git -c "safe.directory=$tree" -C "$tree" "$@"; }

# The packages are for the Debian release of this host, whose libraries they link.
codename=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
release=$("$tree/tools/dist/version.py")

# apt sorts `~` before everything else. So a development build is newer than builds of earlier commits, but older than
# the release that follows it.
commit_stamp=$(TZ=UTC tree_git log -1 --date=format-local:%Y%m%d%H%M%S --format=%cd.%h)
version=${release/-dev/\~dev+$commit_stamp}

# dpkg-buildpackage expects debian/ at the top of the sources, and writes next to them, so it works on a copy.
build_debs() {
    local source=$work/lockstep
    mkdir "$source"
    tree_git ls-files -z --cached --others --exclude-standard |
        tar -C "$tree" --null --ignore-failed-read -T - -c |
        tar -C "$source" -x
    tree_git rev-parse HEAD >"$source/.commit"

    # debhelper forbids downloads during the build. They go into the copy, because under sudo they would leave files in
    # the checkout that its owner cannot read.
    if [ -d "$tree/subprojects/packagecache" ]; then cp -rL "$tree/subprojects/packagecache" "$source/subprojects"; fi
    meson subprojects download --sourcedir "$source"

    cp -r "$source/tools/dist/debian" "$source"
    cat >"$source/debian/changelog" <<END
lockstep ($version) $codename; urgency=medium

  * Built from commit $(tree_git rev-parse HEAD).

 -- $(sed -n 's/^Maintainer: //p' "$source/debian/control")  $(tree_git log -1 --format=%cD)
END

    (cd "$source" && PATH=/usr/sbin:/usr/bin:/sbin:/bin dpkg-buildpackage --build=binary --no-sign)

    # An earlier image contains the earlier packages, so it is removed with them.
    rm -f "$out"/*.deb "$out"/*.changes "$out"/*.buildinfo "$out/lockstep-image.tar"
    mv "$work"/*.deb "$work"/*.changes "$work"/*.buildinfo "$out"
}

# These options let buildah work without a daemon, and inside a container.
image_tool() {
    BUILDAH_ISOLATION=chroot buildah --storage-driver vfs --root "$work/storage" --runroot "$work/run" "$@"
}

# The base is the smallest Debian, without manuals and translations, like Debian's slim images.
build_image() {
    local base tag=docker.io/library/lockstep:$release # what Docker and Kubernetes mean by lockstep:VERSION

    # shellcheck disable=SC2016 # mmdebstrap sets $1 to the new root
    mmdebstrap --variant=minbase \
        --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
        --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-include=/usr/share/doc/*/copyright' \
        --customize-hook='rm -f "$1/etc/hostname" "$1/etc/resolv.conf"' "$codename" "$work/base.tar"

    base=$(image_tool from scratch)
    image_tool add --quiet "$base" "$work/base.tar" /
    image_tool commit --quiet --rm "$base" base >/dev/null

    mkdir "$work/context"
    cp "$out"/lockstep_*.deb "$work/context"

    # Newer buildahs raise these limits unless they are given, and a container may not allow that.
    image_tool build --ulimit nofile=1024 --ulimit nproc=1024 --pull-never \
        --build-arg BASE=localhost/base --file "$tree/tools/dist/Containerfile" --tag "$tag" "$work/context"
    image_tool push --quiet "$tag" "docker-archive:$work/image.tar:$tag"
    mv "$work/image.tar" "$out/lockstep-image.tar"
}

build_debs
[ "${2:-}" = debs ] || build_image

echo
find "$1" -maxdepth 1 \( -name '*.deb' -o -name '*.tar' \) -print0 | sort -z | xargs -0 du -h --apparent-size
