# SPDX-License-Identifier: Apache-2.0
"""The exceptions. The class of each says what became of the command."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._wire import Result


class LockstepError(Exception):
    """The base of all exceptions of this package."""


class Refused(LockstepError):
    """The state machine has rejected the request. With entities, the codes 1 to 999 come from your handlers.

    After call(), `status` is the handler's gRPC status. `code` is the handler's own code, or else that status.
    """

    def __init__(self, code: int, reason: str, status: int = 0) -> None:
        super().__init__(code, reason, status)
        self.status = status
        self.code = code
        self.reason = reason

    def __str__(self) -> str:
        return f"{self.reason} (code {self.code})"


class OutcomeUnknown(LockstepError):
    """The command may have been applied or may be applied later, or its deferred reply has not arrived.

    If it is `retryable`, send the command again with `idempotency_key`. Otherwise fix the cause, or read the state.
    The key is empty if the command had none, and a call with an empty key is rejected.
    """

    idempotency_key: str = ""

    def __init__(self, *args: object, is_permanent: bool = False) -> None:
        super().__init__(*args)
        self._is_permanent = is_permanent

    @property
    def retryable(self) -> bool:
        """Whether repeating the call with `idempotency_key` is safe, and can settle the outcome."""
        return bool(self.idempotency_key) and not self._is_permanent


class ReplyGone(LockstepError):
    """The command was applied once, but the cluster no longer keeps the reply."""


class BulkError(LockstepError):
    """A command of propose_many() has failed.

    `outcomes` has the result or the exception of each command, in order. If it is shorter than the list of commands,
    the remaining ones were not applied.
    """

    def __init__(self, outcomes: "list[Result | LockstepError]") -> None:
        super().__init__(outcomes)
        self.outcomes = outcomes

    def __str__(self) -> str:
        at = next(at for at, outcome in enumerate(self.outcomes) if isinstance(outcome, LockstepError))
        return f"the command at index {at} has failed: {type(self.outcomes[at]).__name__}: {self.outcomes[at]}"


class Gap(LockstepError):
    """No node still has the next event of a watch.

    `oldest` is the oldest available position. It is 0 after a restore, or if the gap is on another shard.
    """

    def __init__(self, oldest: int, why: str = "") -> None:
        advice = "Catch up with 'lockstep watch --backup DIR', or see docs/change-feed.md"
        super().__init__(f"the events are no longer kept; the oldest position is {oldest}. {advice}" if oldest else why)
        self.oldest = oldest


class NotApplied(LockstepError):
    """This call was certainly not applied, and never will be; or the query was not answered.

    An earlier call with your own idempotency key may have been applied, so keep that key for a retry.
    """


class Unavailable(NotApplied):
    """No node has accepted the request in time. It is safe to try again."""


class Invalid(NotApplied, ValueError):
    """The request is malformed or too large, or the client is closed. Another try would fail, too."""


class Denied(NotApplied):
    """The name in the client's certificate lacks a permission."""


class HandshakeFailed(NotApplied):
    """No endpoint can be used, and TLS is a cause."""


class Skipped(NotApplied):
    """The command breaks the state machine, so no replica applies it. Do not send it again."""
