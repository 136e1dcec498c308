# SPDX-License-Identifier: Apache-2.0
"""Extracts a state machine's own bytes from a snapshot file.

These parts of the layout are the same in every format since storage format 2. storage/snapshot/file.h and
statemachine/runner/snapshots/snapshot.c describe them."""

import dataclasses
import pathlib
import struct
import tempfile
from collections.abc import Iterator
from typing import IO

from commands import run

FILE_HEADER_BYTES, STATE_HEAD_BYTES = 4096, 168
SECTION_END, SECTION_MACHINE = 0, 3
KV_MAGIC, MANAGED_MAGIC, ENTITIES_MAGIC = b"KVS1", b"LSMS", b"LSEN"
PAIR_SIZES = struct.Struct("<II")


@dataclasses.dataclass(frozen=True)
class Snapshot:
    next_position: int
    state_hash: bytes | None  # None = the state machine has no hash()
    content: pathlib.Path  # what the state machine has written

    def magic(self) -> bytes:
        with self.content.open("rb") as file:
            return file.read(4)

    def quota_bytes(self) -> int:
        """Of a map in storage format 4 or older. 0 = no operator has set one."""
        with self.content.open("rb") as file:
            (quota_bytes,) = unpack("<8xQ", file)
        return quota_bytes if self.magic() == MANAGED_MAGIC else 0

    def pairs(self) -> Iterator[tuple[bytes, bytes]]:
        """The keys and values of a map in storage format 4 or older, in the order of the keys."""
        with self.content.open("rb") as file:
            (count,) = unpack("<8xQ" if self.magic() == KV_MAGIC else "<16xQ24x", file)
            for _ in range(count):
                key_bytes, value_bytes = unpack(PAIR_SIZES.format, file)
                yield file.read(key_bytes), file.read(value_bytes)


def unpack(layout: str, file: IO[bytes]) -> tuple[int, ...]:
    return struct.unpack(layout, file.read(struct.calcsize(layout)))


def decompress(path: pathlib.Path, to: IO[bytes]) -> None:
    with path.open("rb") as file, tempfile.TemporaryFile(dir=path.parent) as stream:
        (left_bytes,) = unpack("<52xQ", file)
        file.seek(FILE_HEADER_BYTES)
        while left_bytes > 0:
            (chunk_bytes,) = unpack("<8xI4x", file)
            stream.write(file.read(chunk_bytes))
            left_bytes -= chunk_bytes

        stream.seek(0)
        run("zstd", "--decompress", "--stdout", stdin=stream, stdout=to)
    to.seek(0)


def read(path: pathlib.Path, work: pathlib.Path) -> Snapshot:
    content = work / f"{path.name}.content"
    with tempfile.TemporaryFile(dir=work) as state, content.open("wb") as output:
        decompress(path, state)
        flags, next_position, state_hash = struct.unpack_from("<12xI16xQ16x16s", state.read(STATE_HEAD_BYTES))

        while (section := unpack("<I4x", state)[0]) != SECTION_END:
            while (run_bytes := unpack("<I", state)[0]) != 0:
                data = state.read(run_bytes)
                if section == SECTION_MACHINE:
                    output.write(data)

    return Snapshot(next_position, state_hash if flags & 1 else None, content)
