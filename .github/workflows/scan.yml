# SPDX-License-Identifier: Apache-2.0
# Looks for known vulnerabilities in the libraries that the latest release bundles. See docs/releasing.md.
name: scan

on:
  schedule:
    - cron: "43 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  scan:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    defaults:
      run:
        shell: bash -el {0} # a login shell activates the environment with grype
    steps:
      - name: Check out the findings that do not apply
        uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
        with:
          environment-name: scan
          create-args: grype
      - name: Download the SBOMs of the latest release
        run: gh release download --pattern '*.cdx.json' --dir sboms
        env:
          GH_TOKEN: ${{ github.token }}
      - name: Scan each SBOM
        run: |
          status=0
          for sbom in sboms/*; do
            echo "$sbom"
            grype --config .github/grype.yml "sbom:$sbom" || status=1
          done
          exit "$status"
