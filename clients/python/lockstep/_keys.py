# SPDX-License-Identifier: Apache-2.0
"""Generates idempotency keys. The date in a key lets the cluster reject a copy that is too old to be recognized."""

import os
import time
from collections.abc import Mapping

_clock_offset = 0.0  # the cluster's time minus this host's, in seconds


def generate() -> str:
    return f"lockstep-{int((time.time() + _clock_offset) * 1000):013}-{os.urandom(16).hex()}"


def learn_time(trailers: Mapping[str, str]) -> None:
    """A node sends its time if the date of a key is wrong."""
    global _clock_offset
    if "lockstep-time" in trailers:
        _clock_offset = int(trailers["lockstep-time"]) / 1000 - time.time()
