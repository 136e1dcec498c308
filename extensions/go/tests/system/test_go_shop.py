# SPDX-License-Identifier: Apache-2.0
"""The tutorial in Go, and its shop beside those in C++ and Rust."""

import shutil

import test_shops
import test_tutorial
from harness import go, network, settings
from harness.case import main

SHOP = settings.SOURCE / "extensions/go/examples/shop"


class Shops(test_shops.Shops):
    @classmethod
    def build(cls):
        directory = shutil.copytree(SHOP, cls.root / "go")
        shutil.copy(test_shops.SHOP / "shop.proto", directory)
        return [*super().build(), go.build(directory, "shop.go", "shop.proto")]


class Tutorial(test_tutorial.Translation, test_tutorial.Tutorial):
    guide = "extensions/go/docs/tutorial.md"
    sources = list(SHOP.glob("*.go"))

    def setUp(self):
        super().setUp()
        self.environment.update(go.environment())
        self.environment["PATH"] = f"{self.directory}:{self.environment['PATH']}"


if __name__ == "__main__":
    network.enter()
    main()
