# SPDX-License-Identifier: Apache-2.0
"""Kernels with 16 and 64 KiB pages, as many arm64 hosts have. large_pages.c simulates them."""

import mmap

from harness import settings
from harness.case import Case, main

LIBRARY = settings.BUILD / "tests/system/large_pages.so"
VALUE = b"v" * 100_000


class LargePages(Case):
    def run_with(self, *page_sizes_kib):
        """Restart one cluster with each page size in turn. LMDB keeps the page size that created its file."""
        cluster = self.cluster()

        for restarts, page_kib in enumerate(page_sizes_kib):
            page_bytes = max(page_kib << 10, mmap.PAGESIZE)  # pages smaller than the kernel's cannot be simulated
            for node in cluster.nodes:
                node.environment = {"LD_PRELOAD": str(LIBRARY), "PAGE_BYTES": str(page_bytes)}
            leader = cluster.start().ready()
            cluster.wait_paths(lambda leader, name: "shared memory")

            leader.write(b"put key%d %s" % (restarts, VALUE))
            for node in cluster.nodes:
                for number in range(restarts + 1):
                    self.assertEqual(node.read(b"get key%d" % number).reply, VALUE)
            cluster.stop()

    def test_a_cluster_moves_to_larger_pages(self):
        self.run_with(4, 16, 64)

    def test_a_cluster_moves_to_smaller_pages(self):
        self.run_with(64, 16, 4)


if __name__ == "__main__":
    main()
