# SPDX-License-Identifier: Apache-2.0
# The formatters and linters that come from conda-forge. Versions are exact, so that every host gets the same result.
dependencies:
  - buf==1.66.0
  - go-shfmt==3.13.1
  - meson==1.12.0 # only for `meson format`; the build uses the distribution's meson
  - mypy==2.3.0
  - ruff==0.16.9
