# SPDX-License-Identifier: Apache-2.0
"""A tab of Chromium. browser/driver.js has the actions."""

import json
import pathlib
import shutil
import subprocess
import tempfile
import unittest

from harness import node, process, settings


def install_certificate(profile, identity):
    """Import a client certificate as a user would, and let Chromium choose it without a dialog."""
    if not shutil.which("pk12util"):
        raise unittest.SkipTest("this test needs pk12util: install the package libnss3-tools")
    database, bundle = profile / ".pki/nssdb", profile / "client.p12"
    database.mkdir(parents=True)
    export = ["openssl", "pkcs12", "-export", "-passout", "pass:test", "-out", bundle]
    for command in (
        [*export, "-in", identity.certificate, "-inkey", identity.key],
        ["certutil", "-N", "-d", f"sql:{database}", "--empty-password"],
        ["pk12util", "-i", bundle, "-d", f"sql:{database}", "-W", "test"],
    ):
        subprocess.run(command, check=True, capture_output=True)

    any_site = {"*,*": {"setting": {"filters": [{}]}}}
    preferences = {"profile": {"content_settings": {"exceptions": {"auto_select_certificate": any_site}}}}
    (profile / "Default").mkdir()
    (profile / "Default/Preferences").write_text(json.dumps(preferences))


class Browser:
    def __init__(self, identity=None):
        chromium = shutil.which("chromium")
        if not chromium:
            raise unittest.SkipTest("this test needs a browser: install the package chromium")
        self._profile = tempfile.mkdtemp(prefix="lockstep-chromium-")
        if identity:
            install_certificate(pathlib.Path(self._profile), identity)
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
