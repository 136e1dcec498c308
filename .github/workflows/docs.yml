# SPDX-License-Identifier: Apache-2.0
# Publishes the documentation site. In the repository's settings, the source of Pages must be "GitHub Actions".
name: docs

on:
  push:
    branches: [main]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: pages

jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    container: debian:12
    steps:
      - uses: actions/checkout@v5
      - run: ./dev docs
      - uses: actions/upload-pages-artifact@v4
        with:
          path: build/site/html

  publish:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v4
