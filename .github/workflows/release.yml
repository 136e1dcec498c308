# SPDX-License-Identifier: Apache-2.0
# Builds the files of a release from its tag, and attaches them to the run. It has no permission to publish anything.
# See docs/releasing.md.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        debian: [12, 13] # the packages link the libraries of their Debian release
    container:
      image: debian:${{ matrix.debian }}
      options: --privileged --init # building the image needs mounts
    steps:
      - name: Install the tools that the following steps need
        run: |
          apt-get update -q
          apt-get install -y -q --no-install-recommends bzip2 ca-certificates curl git python3
          git config --system safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names this version
        run: |
          version=$(tools/dist/version.py)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but its commit has the version $version"
            exit 1
          fi
      - uses: mamba-org/setup-micromamba@v2 # for the toolchain of the relocatable archive
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: ./dev release
      - uses: actions/upload-artifact@v4
        with:
          name: lockstep-${{ github.ref_name }}-debian-${{ matrix.debian }}
          path: build/release
          if-no-files-found: error
