# SPDX-License-Identifier: Apache-2.0
# The settings of the weekly scan. To accept a finding, add its `vulnerability`, its `package` and a `reason` to `ignore`.
fail-on-severity: high

ignore:
  - fix-state: wont-fix
    reason: Debian's security team has judged it too minor for an update.
