# SPDX-License-Identifier: Apache-2.0
"""Configures the h2 library for a gRPC client. Everything that depends on h2's implementation is in this file."""

import functools
from typing import Any

import hpack
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import ConnectionTerminated
from h2.settings import SettingCodes, Settings

# The connection's window is far larger than the windows of all its streams together, so paused watches cannot stall
# other calls.
STREAM_WINDOW_BYTES = 1 << 18
CONNECTION_WINDOW_BYTES = 1 << 30

INDEXED_HEADER = 0x80  # the bit that marks a reference to a table entry (RFC 7541, 6.1)


@functools.lru_cache(maxsize=256)
def _encoded_header(header: tuple[str, str]) -> bytes:
    # Huffman coding in Python costs much CPU time, and saves only a few bytes per call.
    return bytes(hpack.Encoder().encode([hpack.NeverIndexedHeaderTuple(*header)], huffman=False))


class _CachingEncoder(hpack.Encoder):  # type: ignore[misc]
    """Adds nothing to HPACK's dynamic table, so that a header always has the same encoding."""

    def encode(self, headers: Any, huffman: bool = False) -> bytes:
        table_size_updates: bytes = super().encode(())
        return table_size_updates + b"".join(map(_encoded_header, headers))


class _CachingDecoder(hpack.Decoder):  # type: ignore[misc]
    """Successful responses all have the same headers, which soon consist only of references to HPACK's tables."""

    def __init__(self) -> None:
        super().__init__()
        self._decode_references = functools.lru_cache(maxsize=16)(super().decode)

    def decode(self, data: bytes, raw: bool = False) -> Any:
        if min(data, default=0) >= INDEXED_HEADER:
            return self._decode_references(bytes(data), raw)

        # Any other block may change the dynamic table, and with it the meaning of the references.
        self._decode_references.cache_clear()
        return super().decode(data, raw)


class Http2(H2Connection):  # type: ignore[misc]
    """The protocol state of one connection, with the client's preface already queued. It does no I/O."""

    def __init__(self) -> None:
        # The package builds all request headers itself, and only looks up a few response headers by name.
        config = H2Configuration(
            header_encoding="utf-8",
            validate_outbound_headers=False,
            normalize_outbound_headers=False,
            validate_inbound_headers=False,
            normalize_inbound_headers=False,
        )
        super().__init__(config)

        self.encoder = _CachingEncoder()
        self.decoder = _CachingDecoder()
        self.local_settings = Settings(
            initial_values={SettingCodes.ENABLE_PUSH: 0, SettingCodes.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES}
        )
        self._open_at_last_scan = 0

        self.initiate_connection()
        self.increment_flow_control_window(CONNECTION_WINDOW_BYTES)

    @property
    def open_outbound_streams(self) -> int:
        """For each new stream, h2 scans all streams to count the open ones and discard the closed ones.

        That is quadratic in the number of concurrent calls. Connection enforces the stream limit itself, so report no
        streams, and scan only when the table has doubled.
        """
        if len(self.streams) > 2 * self._open_at_last_scan:
            self._open_at_last_scan = super().open_outbound_streams
        return 0

    def _receive_goaway_frame(self, frame: Any) -> tuple[list[Any], list[Any]]:
        """Report GOAWAY, but keep the connection usable.

        h2 rejects every frame after GOAWAY. A node that shuts down gracefully still answers the calls that it has
        accepted (RFC 9113, 6.8), and dropping those answers would make their outcomes unknown.
        """
        event = ConnectionTerminated()
        event.last_stream_id = frame.last_stream_id
        return [], [event]
