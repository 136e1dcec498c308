# SPDX-License-Identifier: Apache-2.0
"""Follows the guide's first steps with etcdctl and curl."""

from harness.case import main
from harness.guides import GuideCase, steps


class Etcd(GuideCase):
    def test_the_guide_shows_what_etcdctl_and_curl_get(self):
        local, (export, _), *others = self.with_own_ports(steps("extensions/etcd/docs/etcd.md", "etcdctl and curl"))
        self.follow([local, *((f"{export}; {command}", shown) for command, shown in others)])
        self.stop_local()


if __name__ == "__main__":
    main()
