# SPDX-License-Identifier: Apache-2.0
"""A real Prometheus. Debian's package is unpacked into the build folder, because installing it would start a service."""
import fcntl
import json
import pathlib
import re
import shutil
import tempfile
import unittest
import urllib.parse
import urllib.request

from harness import process, settings
from harness.ports import free_port
from harness.waiting import until

DIST = settings.SOURCE / "dist"
PACKAGES = "^(prometheus|promtool)$"  # promtool is a separate package since Debian 13


def program(name):
    """Return the path of prometheus or promtool. The package is fetched once for each build folder."""
    root = settings.BUILD / "tests" / "system" / "prometheus"
    root.mkdir(parents=True, exist_ok=True)
    with open(root / "lock", "w", encoding="utf-8") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # tests run beside each other
        if not (root / "usr").exists():
            with tempfile.TemporaryDirectory(dir=root) as folder:
                unpack(pathlib.Path(folder)).rename(root / "usr")
    return root / "usr" / "bin" / name


def unpack(folder):
    if not shutil.which("apt-get"):
        raise unittest.SkipTest("this test fetches Prometheus with apt-get, which this host does not have")

    def run(*command):
        code, _, errors = process.run(command, seconds=300, directory=folder)
        assert code == 0, f"Debian's package prometheus cannot be fetched: {errors}"

    try:
        run("apt-get", "download", PACKAGES)
    except AssertionError:  # the host's lists of packages are missing or old; private lists need no root
        (folder / "lists" / "partial").mkdir(parents=True)
        private = ["-o", f"Dir::State::Lists={folder}/lists", "-o", f"Dir::Cache={folder}"]
        run("apt-get", *private, "update")
        run("apt-get", *private, "download", PACKAGES)
    for package in folder.glob("*.deb"):
        run("dpkg-deb", "--extract", package, ".")
    return folder / "usr"


def promtool(*words, stdin=""):
    code, out, errors = process.run([program("promtool"), *words], settings.timeout(60), stdin=stdin.encode())
    assert code == 0, out + errors


class Prometheus:
    """Scrapes a cluster with the configuration and the rules of dist/."""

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
        self.popen = process.start([program("prometheus"), f"--config.file={folder}/prometheus.yml",
                                    f"--storage.tsdb.path={folder}/tsdb", f"--web.listen-address={self.endpoint}"], self.output)
        until(lambda: "Server is ready" in self.output.read_text(), settings.timeout(30), self.output.read_text, pause=0.1)

    def get(self, path, **fields):
        url = f"http://{self.endpoint}/api/v1/{path}?{urllib.parse.urlencode(fields)}"
        with urllib.request.urlopen(url, timeout=settings.timeout(15)) as answer:
            return json.load(answer)["data"]

    def series(self, selector):
        """The labels of each matching series that was ever scraped. A query would miss a node whose last scrape was late."""
        return self.get("series", **{"match[]": selector})

    def labels(self, expression):
        """The labels of each series for which the expression has a number now."""
        return [series["metric"] for series in self.get("query", query=expression)["result"] if series["value"][1] != "NaN"]

    def wait(self, expression):
        return until(lambda: self.labels(expression), settings.timeout(30), f"a result of {expression}", pause=0.2)

    def close(self):
        process.end(self.popen)


if __name__ == "__main__":  # before the tests, so that none of them waits for the network
    program("prometheus")
