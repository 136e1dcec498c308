# SPDX-License-Identifier: Apache-2.0
"""Tests wait for a condition, never for a fixed time."""

import threading
import time


def until(condition, seconds, what, pause=None):
    """Poll until condition() gives a true value, and return that value. what: a text, or a function making one.
    pause: seconds between polls; None = 10 to 100 ms, growing with the time waited, because polls cost processor
    time."""
    began = time.monotonic()
    end = began + seconds
    while True:
        last = time.monotonic() > end  # poll once more after the deadline, in case this process stalled
        answer = condition()
        if answer:
            return answer
        if last:
            raise AssertionError(f"not within {seconds} s: {what() if callable(what) else what}")
        time.sleep(min(0.01 + (time.monotonic() - began) / 8, 0.1) if pause is None else pause)


class Stillness:
    """Measures the longest stall of this process, and so of the host, from now until end()."""

    def __init__(self):
        self._most, self._began = 0.0, time.monotonic()
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="stillness", daemon=True)
        self._thread.start()

    def _watch(self):
        last = self._began
        while not self._ended.wait(0.05):
            now = time.monotonic()
            self._most = max(self._most, now - last)
            last = now
        self._most = max(self._most, time.monotonic() - last)

    def end(self):
        self._ended.set()
        self._thread.join()
        return self._most
