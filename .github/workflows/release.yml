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
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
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
        uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: tools/toolchain.sh
      - run: ./dev release
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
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
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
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
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: release
          path: release
          if-no-files-found: error
