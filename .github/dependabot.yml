# SPDX-License-Identifier: Apache-2.0
# The workflows pin each action by its commit, so they get its fixes only through these pull requests.
version: 2
updates:
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
