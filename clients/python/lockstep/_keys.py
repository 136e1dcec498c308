# SPDX-License-Identifier: Apache-2.0
"""Idempotency keys. The date in a key lets the cluster reject a copy that is too old to be recognized."""

import contextlib
import os
import re
import time
from collections.abc import Iterator, Mapping

from ._errors import NotApplied, OutcomeUnknown, Skipped, Unavailable

_DATED = re.compile(r"lockstep-[0-9]{13}-")

_clock_offset = 0.0  # the cluster's time minus this host's, in seconds


def generate() -> str:
    return f"lockstep-{int((time.time() + _clock_offset) * 1000):013}-{os.urandom(16).hex()}"


def learn_time(trailers: Mapping[str, str]) -> None:
    """A node sends its time if the date of a key is wrong."""
    global _clock_offset
    if "lockstep-time" in trailers:
        _clock_offset = int(trailers["lockstep-time"]) / 1000 - time.time()


@contextlib.contextmanager
def given_by_caller(key: str | None) -> Iterator[None]:
    """Surround a call that may have the caller's key. A rejection says nothing about earlier calls with that key."""
    if key is None:
        yield
        return

    try:
        yield
    except Skipped:  # the cluster stores this answer with the key
        raise
    except OutcomeUnknown as unknown:
        unknown.idempotency_key = key
        raise
    except NotApplied as rejection:
        if not _DATED.match(key):
            rejection.args = (f"{rejection} (only this call was not applied; keep the idempotency key for a retry)",)
            raise

        # A dated key comes from an earlier call whose outcome was unknown.
        why = f"{rejection} (an earlier call with this idempotency key may have been applied)"
        resumed = OutcomeUnknown(why, is_permanent=not isinstance(rejection, Unavailable))
        resumed.idempotency_key = key
        raise resumed from None
