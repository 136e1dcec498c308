#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# release.sh DIRECTORY - builds all release artifacts from the latest commit, and checks that their versions agree. It
# publishes nothing, and creates DIRECTORY only on success. `./dev release` installs the tools and calls this script.
set -euo pipefail

tree=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
tree_git() { git -c "safe.directory=$tree" -C "$tree" "$@"; }

refuse() {
    printf 'release: %s\n' "$*" >&2
    exit "${status:-2}"
}

[ -z "$(tree_git status --porcelain)" ] || refuse "the checkout has changes; commit or remove them"
version=$("$tree/tools/dist/version.py")
commit=$(tree_git rev-parse HEAD)
if [[ $version != *-dev ]] && ! grep -q "^## $version " "$tree/CHANGELOG.md"; then
    refuse "CHANGELOG.md has no section '## $version (DATE)'"
fi

rm -rf "$1"
mkdir -p "$(dirname "$1")"
work=$(realpath "$(mktemp -d "$1.XXXXXX")")
trap 'rm -rf "$work"' EXIT
out=$work/out source=$work/lockstep-$version
mkdir "$out"
umask 022

# Packaging tools use this timestamp instead of the current time.
SOURCE_DATE_EPOCH=$(tree_git log -1 --format=%ct)
export SOURCE_DATE_EPOCH

# ---- building ----

# The chart, the language packages and the tarball are built from the source archive, which proves that it is complete.
tree_git archive --format=tar.gz --prefix="lockstep-$version/" --add-virtual-file="lockstep-$version/.commit:$commit" \
    --output "$out/lockstep-$version-source.tar.gz" HEAD
tar -C "$work" -xf "$out/lockstep-$version-source.tar.gz"

# This is the layout that `helm package` produces: an archive of one directory, named after the chart.
tar -C "$source/tools/dist" --dereference --sort=name --owner=0 --group=0 --transform 's|^chart|lockstep|' \
    -czf "$out/lockstep-$version.tgz" chart

for directory in clients/python clients/node sdk/rust extensions/{go/lockstep,typescript/lockstep-machine}; do
    cp "$source/LICENSE" "$source/$directory"
done

for kind in sdist wheel; do
    (
        cd "$source/clients/python"
        /usr/bin/python3 -c "from setuptools import build_meta; build_meta.build_$kind('$out')" >/dev/null
    )
done

node "$source/clients/node/generate.js" # npm may be configured to run no scripts
for directory in clients/node extensions/typescript/lockstep-machine; do
    (cd "$source/$directory" && npm pack --offline --silent --cache "$work/npm" --pack-destination "$out" >/dev/null)
done

(
    cd "$source/sdk/rust"
    # A newer cargo resolves the optional dependency, so it needs a registry.
    CARGO_HOME=$work/cargo /usr/bin/cargo package --offline --quiet --no-verify --allow-dirty \
        --config 'source.crates-io.replace-with="debian"' --config 'source.debian.directory="/usr/share/cargo/registry"'
    mv target/package/*.crate "$out"
)

tar -C "$source/extensions/go" --sort=name --owner=0 --group=0 -czf "$out/lockstep-go-$version.tar.gz" lockstep

"$source/tools/dist/tarball.py" "$out" # this copy has no cached toolchain, so the bundled libraries are current
"$tree/tools/dist/package.sh" "$work/package"
mv "$work/package/lockstep-image.tar" "$out/lockstep-$version-image.tar"

# A release has packages for several Debian releases, whose file names would otherwise be equal.
debian=debian$(sed -n 's/^VERSION_ID="\(.*\)"/\1/p' /etc/os-release)
for deb in "$work"/package/*.deb; do mv "$deb" "$out/$(basename "$deb" .deb).$debian.deb"; done

# ---- the SBOMs: the archive and the packages contain theirs, and syft lists the contents of the image ----

mkdir "$work/unpacked"
dpkg-deb --extract "$out"/lockstep_*.deb "$work/unpacked"
cp "$work/unpacked/usr/share/lockstep/sbom.cdx.json" "$out/lockstep-$version-$debian.cdx.json"

archive=$(echo "$out"/lockstep-*-linux-*.tar.xz)
tar -C "$work/unpacked" -xf "$archive"
cp "$work/unpacked/lockstep-$version/share/lockstep/sbom.cdx.json" "${archive%.tar.xz}.cdx.json"

# The sbom-cataloger adds the libraries from the package's SBOM. Single files are left out.
micromamba create --yes --quiet --root-prefix "$work/conda" --prefix "$work/syft" \
    --override-channels --channel conda-forge syft=1
SYFT_CHECK_FOR_APP_UPDATE=false SYFT_FILE_METADATA_SELECTION=none "$work/syft/bin/syft" scan --quiet \
    --select-catalogers +sbom-cataloger --source-name lockstep --source-version "$version" \
    --output "cyclonedx-json=$out/lockstep-$version-image.cdx.json" "docker-archive:$out/lockstep-$version-image.tar"

# ---- checking: each version is read from the artifact's contents, not from its name ----

status=1 # from here on, an error is a failed build rather than wrong usage
cd "$out"

# field KEY: prints the first value of this key from YAML, JSON or TOML on standard input
field() { sed -n -E "s/^ *\"?$1\"?(:| =) *\"?([^\",]*).*/\2/p" | sed -n 1p; }

# expect WHAT FOUND [WANTED]
expect() { [ "$2" = "${3:-$version}" ] || refuse "$1 has the version '$2', and not ${3:-$version}"; }

for deb in *.deb; do
    expect "$deb" "$(dpkg-deb --field "$deb" Version | sed 's/+.*//; s/~/-/')"
done
expect "the program" "$("$work/unpacked/usr/bin/lockstep" version)" "lockstep $version (${commit:0:12})"
expect "the archive" "$("$work/unpacked/lockstep-$version/bin/lockstep" version)" "lockstep $version (${commit:0:12})"

expect "the image" "$(tar -xOf lockstep-*-image.tar manifest.json | sed 's/.*lockstep:\([^"]*\)".*/\1/')"
for key in version appVersion; do
    expect "the chart" "$(tar -xOf "lockstep-$version.tgz" lockstep/Chart.yaml | field "$key")"
done

python_version=${version/-dev/.dev0}
sdist=lockstep-$python_version
/usr/bin/python3 -m zipfile --extract ./*.whl "$work/wheel"
expect "the wheel" "$(cat "$work"/wheel/*.dist-info/METADATA | field Version)" "$python_version"
expect "the Python sources" "$(tar -xOf "$sdist.tar.gz" "$sdist/PKG-INFO" | field Version)" "$python_version"

for file in lockstep-{client,machine}-*.tgz; do
    expect "$file" "$(tar -xOf "$file" package/package.json | field version)"
done
expect "the crate" "$(tar -xOf ./*.crate --wildcards '*/Cargo.toml' | field version)"

sha256sum -- * >"$work/SHA256SUMS"
mv "$work/SHA256SUMS" .
cd - >/dev/null
mv "$out" "$1"

echo
du -h --apparent-size "$1"/*
printf 'release: these files are lockstep %s, commit %s; nothing was published\n' "$version" "${commit:0:12}"
