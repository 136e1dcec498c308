# SPDX-License-Identifier: Apache-2.0
"""Finds the shard for a request, on the package's loop. Nothing is known of shards until a redirect or a watch says that there are some.
A command with an unknown outcome is repeated where it was sent (C9), unless it has an idempotency key, which moves with its entity."""
import asyncio
import contextlib
import dataclasses
import itertools
import re
import urllib.parse
from collections.abc import Awaitable, Callable

from . import _loop, _wire
from ._cluster import Attempts, Cluster, Elsewhere, Stale
from ._errors import LockstepError, Unavailable
from ._tls import Identity
from ._wire import Consistency, Result

BUCKETS = 1024
MAP_SECONDS, MAP_PAUSE_SECONDS = 2.0, 0.1
MOVE_PAUSE_SECONDS_MAX, DETOUR_PAUSE_SECONDS_MAX = 0.032, 1.0
REDIRECT = re.compile(rb"shard (\d+) at (\S+) has (?:bucket (\d+) in epoch (\d+))?([^\n]*)\n?(.*)", re.DOTALL)
ADDRESSED = re.compile(rb"\s*(?:\.show\s+|\.reply\s+)?[^./\s{][^/\s{]*/([^\s{]*)")
ABOUT_A_JOB = re.compile(rb"\s*\.(?:keep|done|fail|retry|discard)\s+[^\s{]*-(\d{1,4})(?![^\s{])")


def bucket_of_key(key: bytes) -> int:
    """FNV-1a of the partition key, folded to 10 bits."""
    value = 2166136261
    for byte in key.partition(b"/")[0]:
        value = (value ^ byte) * 16777619 & 0xffffffff
    return (value >> 10 ^ value) % BUCKETS


def bucket_of_request(text: bytes) -> int | None:
    if found := ADDRESSED.match(text):
        return bucket_of_key(urllib.parse.unquote_to_bytes(found[1]))
    return int(found[1]) if (found := ABOUT_A_JOB.match(text)) else None


@dataclasses.dataclass
class Shard:
    cluster: Cluster
    cluster_id: int = 0
    version: int = 0  # 0 = only redirects have named the shard
    is_removed: bool = False


class Shards:
    """The number 0 stands for `home`: the endpoints that the application has named."""

    def __init__(self, endpoints: list[str], make_identity: Callable[[], Identity]) -> None:
        self.home = Cluster(endpoints, make_identity())
        self._make_identity = make_identity
        self._shards: dict[int, Shard] = {}
        self._owners: dict[int, tuple[int, int]] = {}  # by bucket: the epoch and the shard
        self._usual = 0  # gets the requests that any shard takes
        self._turns = itertools.count()
        self._reading: asyncio.Task[None] | None = None

    @property
    def mapped(self) -> dict[int, Shard]:
        """The shards that a map has named, by number. Any thread may read this."""
        return {number: shard for number, shard in self._shards.copy().items() if shard.version}

    def numbers(self) -> list[int]:
        """The shards that are not removed."""
        return [number for number, shard in self.mapped.items() if not shard.is_removed] or [0]

    def find(self, cluster_id: int) -> Shard | None:
        return next((shard for shard in self.mapped.values() if shard.cluster_id == cluster_id), None)

    @_loop.on_loop
    async def close(self) -> None:
        await asyncio.gather(self.home.close(), *(shard.cluster.close() for shard in self._shards.values()))

    # --- the map ---

    async def exist(self, attempts: Attempts) -> bool:
        """Whether the application has shards. The caller has the deadline."""
        return bool(self._shards) or await self.home.last_shard(attempts) > 0

    async def read_map(self) -> None:
        """Ask the next shard that answers. The caller has the deadline."""
        while True:
            try:
                result = await self.query(b".shards", "follower", 0, None, MAP_SECONDS, self._next_shard())
                break
            except Unavailable:
                await asyncio.sleep(MAP_PAUSE_SECONDS)
        for kind, *words in (line.split(" ") for line in result.reply.decode().split("\n")):
            if kind == "shard":
                shard = self._note_shard(int(words[0]), int(words[2]), words[4])
                shard.is_removed |= words[1] == "removed"
                if int(words[2]) >= shard.version:
                    shard.version, shard.cluster_id = int(words[2]), int(words[3], 16)
            elif kind == "buckets":
                first, last, owner, epoch = map(int, words)
                self._owners.update({bucket: max(self._owners.get(bucket, (0, 0)), (epoch, owner)) for bucket in range(first, last + 1)})

    def want_map(self) -> None:
        async def read() -> None:
            with contextlib.suppress(LockstepError):  # without the map, redirects lead the way
                async with self.home.deadline(Attempts(self.home.own_route()), 2 * MAP_SECONDS):
                    await self.read_map()
            await asyncio.sleep(MAP_PAUSE_SECONDS)
        if self._reading is None or self._reading.done():
            self._reading = _loop.spawn(read())

    def _note_shard(self, number: int, version: int, endpoints: str) -> Shard:
        if number not in self._shards:
            self._shards[number] = Shard(Cluster(endpoints.split(","), self._make_identity(), is_shard=True))
        elif version >= self._shards[number].version:
            self._shards[number].cluster.set_endpoints(endpoints.split(","))
        return self._shards[number]

    def _next_shard(self, avoided: int | None = None) -> int:
        numbers = [number for number in self.numbers() if number != avoided] or self.numbers()
        return numbers[next(self._turns) % len(numbers)]

    # --- requests ---

    def _follow(self, redirect: bytes, attempts: Attempts) -> tuple[int, bytes]:
        """Return the shard that a redirect names, and the query that it gives in place of the refused one."""
        if not (found := REDIRECT.fullmatch(redirect)):
            raise Unavailable(redirect.decode(errors="replace"))
        number, endpoints, bucket, epoch, remark, query = found.groups()
        self._note_shard(number := int(number), 0, endpoints.decode())
        if bucket and self._owners.get(int(bucket)) != (int(epoch), number):
            self._owners[int(bucket)] = int(epoch), number
            self.want_map()
        if bucket and remark:
            attempts.why = "the entity is moving between shards"
        return number, query

    async def _route(self, text: bytes, shard: int | None, attempts: Attempts, send: Callable[[int, bytes], Awaitable[Result]]) -> Result:
        """Call send() with one shard after the other, until a shard serves the request. A redirect may replace the text of a query."""
        bucket = bucket_of_request(text) if self._shards else None
        is_for_any = shard is None and (bucket is not None or text.startswith((b".list", b".types")))
        number = self._owners[bucket][1] if is_for_any and bucket in self._owners else self._usual if is_for_any else shard or 0
        move_pause = detour_pause = 0.0
        while True:
            attempts.may_leave = is_for_any and bool(self._shards)
            try:
                return await send(number, text)
            except Elsewhere as elsewhere:
                if shard is not None or not (elsewhere.redirect or attempts.may_leave):
                    raise Unavailable(elsewhere.redirect.decode(errors="replace") or attempts.why) from None
                redirect, is_for_any = elsewhere.redirect, True
            if not redirect:
                self.want_map()
                number = self._usual = self._next_shard(avoided=number)
                await asyncio.sleep(detour_pause)  # the next shard may well redirect the request to the same shard again
                detour_pause = min(2 * detour_pause + 0.01, DETOUR_PAUSE_SECONDS_MAX)
                continue
            number, query = self._follow(redirect, attempts)
            if query:
                text, move_pause = query, 0
            await asyncio.sleep(move_pause)  # the first redirect is followed at once; more mean that the bucket is on its way
            move_pause = min(2 * move_pause + 0.002, MOVE_PAUSE_SECONDS_MAX)

    def _cluster(self, number: int) -> Cluster:
        return self._shards[number].cluster if number else self.home

    @_loop.on_loop
    async def propose(self, command: bytes, idempotency_key: str | None, seconds: float, shard: int | None = None) -> Result:
        """shard: send the command to this very shard."""
        attempts = Attempts(self.home.own_route(), key=idempotency_key)
        async with self.home.deadline(attempts, seconds):
            return await self._route(command, shard, attempts, lambda number, _: self._cluster(number).propose(command, attempts))

    @_loop.on_loop
    async def query(self, query: bytes, consistency: Consistency, max_staleness: float, after: Result | None, seconds: float,
                    shard: int | None = None) -> Result:
        async def send(number: int, text: bytes) -> Result:
            cluster, request = self._cluster(number), _wire.query_request(text, consistency, max_staleness, after)
            origin = after and self.find(after.cluster_id)
            if not origin or origin.cluster is cluster:
                try:
                    return await cluster.query(request, attempts)
                except Stale:
                    if await self.exist(attempts):
                        await self.read_map()
                    if not (after and self.find(after.cluster_id)):
                        raise
            # An index means nothing to another shard, and a linearizable read reflects at least as much.
            return await cluster.query(_wire.query_request(text, "linearizable"), attempts)
        attempts = Attempts(self.home.own_route())
        async with self.home.deadline(attempts, seconds):
            return await self._route(query, shard, attempts, send)
