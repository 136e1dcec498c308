# SPDX-License-Identifier: Apache-2.0
"""The lockstep client. Client and Worker block; AsyncClient and AsyncWorker are for asyncio. See README.md."""

import pkgutil

from ._client import AsyncClient, AsyncListing, Client, Listing
from ._errors import (
    BulkError,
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

__version__ = "0.8.0-dev"

__all__ = [
    "Answer",
    "AsyncClient",
    "AsyncJob",
    "AsyncListing",
    "AsyncWatch",
    "AsyncWorker",
    "Bookmark",
    "BulkError",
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

# protoc puts generated stubs into `lockstep.v1`. Extend the path, so that an application's own stubs stay importable.
__path__ = pkgutil.extend_path(__path__, __name__)
