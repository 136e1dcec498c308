# SPDX-License-Identifier: Apache-2.0
"""The client of lockstep: Client and Worker block, AsyncClient and AsyncWorker are for asyncio. README.md is the guide."""

import pkgutil

from ._client import AsyncClient, AsyncListing, Client, Listing
from ._errors import (
    Denied,
    Gap,
    HandshakeFailed,
    Invalid,
    LockstepError,
    NotApplied,
    OutcomeUnknown,
    Refused,
    ReplyGone,
    Skipped,
    Unavailable,
)
from ._watch import AsyncWatch, Watch
from ._wire import Bookmark, Command, Consistency, Entity, Event, Page, Reply, Result
from ._worker import Answer, AsyncJob, AsyncWorker, Job, Worker

__all__ = [
    "Answer",
    "AsyncClient",
    "AsyncJob",
    "AsyncListing",
    "AsyncWatch",
    "AsyncWorker",
    "Bookmark",
    "Client",
    "Command",
    "Consistency",
    "Denied",
    "Entity",
    "Event",
    "Gap",
    "HandshakeFailed",
    "Invalid",
    "Job",
    "Listing",
    "LockstepError",
    "NotApplied",
    "OutcomeUnknown",
    "Page",
    "Refused",
    "Reply",
    "ReplyGone",
    "Result",
    "Skipped",
    "Unavailable",
    "Watch",
    "Worker",
]

# protoc names the stubs of lockstep.proto `lockstep.v1`. This package must not hide those of a program that has made its own.
__path__ = pkgutil.extend_path(__path__, __name__)
