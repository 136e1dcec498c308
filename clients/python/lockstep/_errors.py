# SPDX-License-Identifier: Apache-2.0
"""The exceptions. The class of each says what became of the command."""


class LockstepError(Exception):
    """The base of all exceptions of this package."""


class Refused(LockstepError):
    """The machine has refused the request. The codes 1 to 999 of entities are those of your handlers."""

    def __init__(self, code: int, reason: str) -> None:
        super().__init__(code, reason)
        self.code, self.reason = code, reason

    def __str__(self) -> str:
        return f"{self.reason} (code {self.code})"


class OutcomeUnknown(LockstepError):
    """The command may have been applied, or be applied later; or it was applied, and its deferred reply has not come."""


class ReplyGone(LockstepError):
    """The command was applied once, but the cluster no longer keeps the reply."""


class Gap(LockstepError):
    """No node keeps the next event of a watch. `oldest` is the oldest position that is kept; 0 after a restore, or for another shard."""

    def __init__(self, oldest: int, why: str = "") -> None:
        super().__init__(f"the events are no longer kept; the oldest position is {oldest}" if oldest else why)
        self.oldest = oldest


class NotApplied(LockstepError):
    """The command was surely not applied, and never will be; or the query was not answered."""


class Unavailable(NotApplied):
    """No node has taken the request in time. It is safe to try again."""


class Invalid(NotApplied, ValueError):
    """The request is malformed or too large, or the client is closed. Another try would fail, too."""


class Denied(NotApplied):
    """The name in the client's certificate lacks a permission."""


class HandshakeFailed(NotApplied):
    """No endpoint can be used, and TLS is a cause."""


class Skipped(NotApplied):
    """The command breaks the machine, so no replica applies it. Do not send it again."""
