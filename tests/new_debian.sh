#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# new_debian.sh RELEASE COMMAND - runs a shell command as a new user would: in a minimal Debian of that release
# (bookworm, trixie), as an ordinary user with sudo, in a copy of this tree. Needs root. The new root is removed
# afterwards.
set -euo pipefail
release=$1 command=$2
cd "$(dirname "${BASH_SOURCE[0]}")/.."

mkdir -p build
root=$(mktemp -d "$PWD/build/debian.XXXXXX")
trap 'rm -rf --one-file-system "$root"' EXIT

# The host's own sources of Debian; without any, mmdebstrap takes its default.
source_of() {
    # shellcheck disable=SC2016 # apt's own variable
    apt-get indextargets --format '$(REPO_URI)' "Label: $1" | sed -n 1p
}
main=$(source_of Debian) security=$(source_of Debian-Security)
mmdebstrap --variant=minbase --include=sudo,ca-certificates "$release" "$root" \
    ${main:+"deb $main $release main"} ${main:+${security:+"deb $security $release-security main"}}
cp /etc/hosts "$root/etc"
cp /etc/ssl/certs/ca-certificates.crt "$root/etc/host-ca.crt" # downloads shall trust what this host trusts
if micromamba=$(command -v micromamba); then cp "$micromamba" "$root/usr/local/bin"; fi
chroot "$root" useradd --create-home --home-dir /user user
echo 'user ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/user"
# The tests of upgrades need the history, to build earlier releases.
(git -c "safe.directory=$PWD" ls-files -z --cached --others --exclude-standard && printf '.git\0') |
    tar --null --ignore-failed-read -T - -c |
    chroot --userspec user:user "$root" tar -x --one-top-level=/user/lockstep

# The kernel grants no user namespace after chroot(), so the root is changed by pivot_root(). All mounts and processes
# end with their namespaces; sh stays as process 1 and reaps orphans.
# shellcheck disable=SC2016 # the inner shell expands these
unshare --mount --pid --fork --kill-child sh -ec '
    mount --bind "$1" "$1"
    cd "$1"
    mount -t proc proc proc
    mount --rbind /dev dev
    mount --rbind /sys sys
    pivot_root . mnt
    umount --lazy /mnt
    cd /user/lockstep
    setpriv --reuid user --regid user --init-groups --reset-env env NODE_EXTRA_CA_CERTS=/etc/host-ca.crt sh -c "$2"
    exit' sh "$root" "$command"
