# SPDX-License-Identifier: Apache-2.0
"""A real Prometheus."""

import json
import re
import shutil
import urllib.parse
import urllib.request

from harness import debian, process, settings
from harness.ports import free_port
from harness.waiting import until

DIST = settings.SOURCE / "tools/dist"
PACKAGES = "^(prometheus|promtool)$"  # promtool is a separate package since Debian 13


def program(name):
    """Return the path of prometheus or promtool."""
    return debian.unpacked("prometheus", PACKAGES) / "bin" / name


def promtool(*words, stdin=""):
    code, out, errors = process.run([program("promtool"), *words], settings.timeout(60), stdin=stdin.encode())
    assert code == 0, out + errors


class Prometheus:
    """Scrapes a cluster with the configuration and the rules of tools/dist/."""

    def __init__(self, cluster, interval):
        folder = cluster.directory
        text = (DIST / "prometheus.yml").read_text().replace("15s", interval)
        text = re.sub(r"targets: \[.*?\]", f"targets: {cluster.endpoints()}", text)
        if cluster.authority:
            text = re.sub(r"# (scheme|tls_config):", r"\1:", text)
        (folder / "prometheus.yml").write_text(text)
        shutil.copy(DIST / "alerts.yml", folder)
        self.endpoint, self.output = f"127.0.0.1:{free_port()}", folder / "prometheus.log"
        self.output.unlink(missing_ok=True)
        self.popen = process.start(
            [
                program("prometheus"),
                f"--config.file={folder}/prometheus.yml",
                f"--storage.tsdb.path={folder}/tsdb",
                f"--web.listen-address={self.endpoint}",
            ],
            self.output,
        )
        until(
            lambda: "Server is ready" in self.output.read_text(), settings.timeout(30), self.output.read_text, pause=0.1
        )

    def get(self, path, **fields):
        url = f"http://{self.endpoint}/api/v1/{path}?{urllib.parse.urlencode(fields)}"
        with urllib.request.urlopen(url, timeout=settings.timeout(15)) as answer:
            return json.load(answer)["data"]

    def series(self, selector):
        """The labels of each matching series that was ever scraped.

        A query would miss a node whose last scrape was late.
        """
        return self.get("series", **{"match[]": selector})

    def labels(self, expression):
        """The labels of each series for which the expression has a number now."""
        return [
            series["metric"] for series in self.get("query", query=expression)["result"] if series["value"][1] != "NaN"
        ]

    def wait(self, expression):
        return until(lambda: self.labels(expression), settings.timeout(30), f"a result of {expression}", pause=0.2)

    def close(self):
        process.end(self.popen)


if __name__ == "__main__":  # before the tests, so that none of them waits for the network
    program("prometheus")
