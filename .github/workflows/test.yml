# SPDX-License-Identifier: Apache-2.0
# The three levels of tests that CONTRIBUTING.md describes. ./dev installs the packages that each level needs.
#
# The tests make namespaces, mounts and loop devices, so the containers are privileged, and share the host's /dev, where new
# loop devices appear. --init reaps the processes that lose their parent when a test kills a node.
name: test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  CI: "true" # a skipped test is a failure

jobs:
  short:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        debian: [12, 13]
    container:
      image: debian:${{ matrix.debian }}
      options: --privileged --init --volume /dev:/dev
    steps:
      - &git
        name: Install git, without which the checkout has no commit
        run: |
          apt-get update -q
          apt-get install -y -q --no-install-recommends ca-certificates git
          git config --system safe.directory "$GITHUB_WORKSPACE"
      - &checkout
        uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # the tests look at the commits of releases
      - run: ./dev test

  # A newcomer's first commands: on the runner itself, as an ordinary user with sudo.
  ubuntu:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - *checkout
      - &micromamba
        uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: sudo tools/toolchain.sh # this Ubuntu has neither GCC 16 nor Clang 22
      - run: ./dev demo
      - run: ./dev test
      - run: meson setup build/plain && meson test -C build/plain --print-errorlogs

  # Together, these jobs run what `./dev test all` and .ci/run do.
  all:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        part: [lint, system, asan, tsan, cost, unit]
    env:
      CCACHE_DIR: /var/cache/ccache
      CCACHE_MAXSIZE: 300M
    container:
      image: debian:12
      options: --privileged --init --volume /dev:/dev
    steps:
      - *git
      - *checkout
      - run: apt-get install -y -q --no-install-recommends bzip2 curl
      - *micromamba
      - run: tools/toolchain.sh
      # A cache cannot be overwritten, so each commit saves its own, and starts from the latest one.
      - uses: actions/cache@55cc8345863c7cc4c66a329aec7e433d2d1c52a9 # v6.1.0
        with:
          path: ${{ env.CCACHE_DIR }}
          key: ccache-${{ matrix.part }}-${{ github.sha }}
          restore-keys: ccache-${{ matrix.part }}-
      - run: ./dev test ${{ matrix.part }}

  long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        suite: [seeds, soak, stalls, endurance, sanitizers, mutants, upgrade, regressions, packages, platforms, tools, core, etcd, go]
    container:
      image: debian:12
      options: --privileged --init --volume /dev:/dev
    steps:
      - *git
      - *checkout
      - run: apt-get install -y -q --no-install-recommends bzip2 curl
      - *micromamba
      - run: tools/toolchain.sh
      - run: ./dev test long ${{ matrix.suite }}
        env:
          LOCKSTEP_OBJECTS_MB: 500 # the large Kubernetes of `etcd` would exceed a runner's memory and disk
          LOCKSTEP_MEMORY_MIB: 256 # likewise the large state of `endurance`
