# SPDX-License-Identifier: Apache-2.0
# Builds the files of a release from its tag, attests them, and attaches them to the run. It has no permission to
# publish them. See docs/releasing.md.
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
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - name: Check that the tag names this version
        run: |
          version=$(tools/dist/version.py)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but its commit has the version $version"
            exit 1
          fi
      - name: Install micromamba, for syft and the toolchains
        uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: tools/toolchain.sh
      - run: ./dev release
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: debian${{ matrix.debian }}
          path: build/release
          if-no-files-found: error

  # Signing is a job of its own, so that neither the build nor the tools that it downloads can sign anything.
  attest:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      attestations: write
      id-token: write
    steps:
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          pattern: debian*
      - name: Collect all files from Debian 12, and the packages from Debian 13
        run: |
          mv debian12 release
          mv debian13/*debian13* release
          cd release
          rm SHA256SUMS
          sha256sum -- * >../SHA256SUMS
          mv ../SHA256SUMS .
      - uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-path: release/*
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: release
          path: release
          if-no-files-found: error
