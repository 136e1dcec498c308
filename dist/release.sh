#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# release.sh FOLDER - makes all files of a release from the newest commit, and checks that they carry one version. It publishes
# nothing. `./dev release` installs the tools and calls this script. FOLDER appears only if everything has worked.
set -euo pipefail

tree=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
tree_git() { git -c "safe.directory=$tree" -C "$tree" "$@"; }
refuse() {
    printf 'release: %s\n' "$*" >&2
    exit "${status:-2}"
}

[ -z "$(tree_git status --porcelain)" ] || refuse "the checkout has changes; commit or remove them"
version=$("$tree/dist/version.py")
commit=$(tree_git rev-parse HEAD)
[[ $version == *-dev ]] || grep -q "^## $version " "$tree/CHANGELOG.md" || refuse "CHANGELOG.md has no section '## $version (DATE)'"

rm -rf "$1"
mkdir -p "$(dirname "$1")"
work=$(realpath "$(mktemp -d "$1.XXXXXX")")
trap 'rm -rf "$work"' EXIT
out=$work/out source=$work/lockstep-$version
mkdir "$out"
umask 022
SOURCE_DATE_EPOCH=$(tree_git log -1 --format=%ct)
export SOURCE_DATE_EPOCH

# ---- making. The small packages come first, and from the archive, which shows that the archive is complete. ----

tree_git archive --format=tar.gz --prefix="lockstep-$version/" --add-virtual-file="lockstep-$version/.commit:$commit" \
    --output "$out/lockstep-$version-source.tar.gz" HEAD
tar -C "$work" -xf "$out/lockstep-$version-source.tar.gz"
# A chart is an archive of a folder with the chart's name, as `helm package` makes it.
tar -C "$source/dist" --dereference --sort=name --owner=0 --group=0 --transform 's|^chart|lockstep|' -czf "$out/lockstep-$version.tgz" chart
for folder in clients/python clients/node sdk/rust sdk/typescript/lockstep-machine; do cp "$source/LICENSE" "$source/$folder"; done
for kind in sdist wheel; do
    (cd "$source/clients/python" && /usr/bin/python3 -c "import setuptools.build_meta as b; b.build_$kind('$out')" >/dev/null)
done
node "$source/clients/node/generate.js" # npm may be configured to run no scripts
for folder in clients/node sdk/typescript/lockstep-machine; do
    (cd "$source/$folder" && npm pack --offline --silent --cache "$work/npm" --pack-destination "$out" >/dev/null)
done
(cd "$source/sdk/rust" && CARGO_HOME=$work/cargo /usr/bin/cargo package --offline --quiet --no-verify --allow-dirty && mv target/package/*.crate "$out")
"$source/dist/tarball.py" "$out" # this copy has no cached toolchain, so the bundled libraries are current
"$tree/dist/package.sh" "$work/package"
mv "$work"/package/*.deb "$out"
mv "$work/package/lockstep-image.tar" "$out/lockstep-$version-image.tar"

# ---- checking: each version is read from the inside of its file ----

status=1
cd "$out"
field() { sed -n -E "s/^ *\"?$1\"?(:| =) *\"?([^\",]*).*/\2/p" | sed -n 1p; }
# expect WHAT FOUND [WANTED]
expect() { [ "$2" = "${3:-$version}" ] || refuse "$1 has the version '$2', and not ${3:-$version}"; }

for deb in *.deb; do expect "$deb" "$(dpkg-deb --field "$deb" Version | sed 's/+.*//; s/~/-/')"; done
dpkg-deb --extract lockstep_*.deb "$work/unpacked"
expect "the program" "$("$work/unpacked/usr/bin/lockstep" version)" "lockstep $version (${commit:0:12})"
tar -C "$work/unpacked" -xf lockstep-*-linux-*.tar.xz
expect "the archive" "$("$work/unpacked/lockstep-$version/bin/lockstep" version)" "lockstep $version (${commit:0:12})"
expect "the image" "$(tar -xOf lockstep-*-image.tar manifest.json | sed 's/.*lockstep:\([^"]*\)".*/\1/')"
for key in version appVersion; do expect "the chart" "$(tar -xOf "lockstep-$version.tgz" lockstep/Chart.yaml | field "$key")"; done
python_version=${version/-dev/.dev0}
/usr/bin/python3 -m zipfile --extract ./*.whl "$work/wheel"
expect "the wheel" "$(cat "$work"/wheel/*.dist-info/METADATA | field Version)" "$python_version"
expect "the Python sources" "$(tar -xOf "lockstep-$python_version.tar.gz" "lockstep-$python_version/PKG-INFO" | field Version)" "$python_version"
for file in lockstep-{client,machine}-*.tgz; do expect "$file" "$(tar -xOf "$file" package/package.json | field version)"; done
expect "the crate" "$(tar -xOf ./*.crate --wildcards '*/Cargo.toml' | field version)"

sha256sum -- * >"$work/SHA256SUMS"
mv "$work/SHA256SUMS" .
cd - >/dev/null
mv "$out" "$1"
echo
du -h --apparent-size "$1"/*
printf 'release: these files are lockstep %s, commit %s; nothing was published\n' "$version" "${commit:0:12}"
