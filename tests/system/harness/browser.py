# SPDX-License-Identifier: Apache-2.0
"""A tab of Chromium. browser/driver.js has the actions."""

import json
import shutil
import subprocess
import tempfile
import unittest

from harness import node, process, settings


class Browser:
    def __init__(self):
        chromium = shutil.which("chromium")
        if not chromium:
            raise unittest.SkipTest("this test needs a browser: install the package chromium")
        self._profile = tempfile.mkdtemp(prefix="lockstep-chromium-")
        command = process.dies_with_us(["node", node.browser() / "driver.js", chromium, self._profile])
        self._driver = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8")

    def do(self, action, *values):
        """Return the action's result.

        Fails if the page has had a script error, has violated its policy, has asked another origin, or overflows.
        """
        print(json.dumps([action, *values]), file=self._driver.stdin, flush=True)
        line = self._driver.stdout.readline()
        assert line, "the browser's driver has ended; its error is above"
        answer = json.loads(line)
        assert not answer["faults"], "\n".join(answer["faults"])
        return answer.get("result")

    def close(self):
        self._driver.communicate(timeout=settings.timeout(60))
        shutil.rmtree(self._profile, ignore_errors=True)
