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
        uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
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
