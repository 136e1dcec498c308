# SPDX-License-Identifier: Apache-2.0
"""Checks a service's data against the answers that its clients have received."""

import dataclasses
import sys


@dataclasses.dataclass(frozen=True)
class Totals:
    """What one server stores."""

    holds: bool  # the service's invariants
    records: int  # orders or payments


@dataclasses.dataclass
class Tally:
    """How many records a cluster must have."""

    acknowledged: int  # including the initial ones
    unknown: int = 0  # calls that have failed, and may have added a record

    def check(self, server: str, totals: Totals) -> None:
        """Exit unless the invariants hold, and no record is lost or duplicated."""
        if not totals.holds:
            sys.exit(f"{server}: the data violates the service's invariants")

        counts = f"{totals.records:,} records, {self.acknowledged:,} acknowledged, {self.unknown:,} unknown"
        if not self.acknowledged <= totals.records <= self.acknowledged + self.unknown:
            sys.exit(f"{server}: records were lost or duplicated: {counts}")
        print(f"{server}: the data is consistent: {counts}", file=sys.stderr)
