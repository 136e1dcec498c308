# SPDX-License-Identifier: Apache-2.0
"""A machine's file contains its runtime: upgrades to a file with another runtime, and back.
The other runtime is a copy of the file with another version text, another wording and, for some tests, another
format."""

import concurrent.futures
import re
import struct
import threading

from harness import settings
from harness.case import main, say
from test_languages import CRATE, LanguageCase
from test_machine import BANK

LOAD_PAUSE_SECONDS = settings.by_length(0.05, 0.05, 0)


def with_other_runtime(file, sentence=b"", formats=(0, 0)):
    """formats: is added to the format that the runtime writes, and to the oldest that it reads."""

    def other(found):
        kind, written, oldest = found[1], *struct.unpack("II", found[2])
        return (kind + b" 9.9.9").ljust(24, b"\0") + struct.pack("II", written + formats[0], oldest + formats[1])

    data, count = re.subn(
        rb"(?=(managed|entities) \d+\.\d+\.\d+(?:-dev)?\0).{24}(.{8})", other, file.read_bytes(), flags=re.DOTALL
    )
    assert count == 1 and sentence in data
    copy = file.with_name(f"other-{formats[0]}{formats[1]}-{file.name}")
    copy.write_bytes(data.replace(sentence, sentence.upper()))
    return copy


class RuntimeCase(LanguageCase):
    def there_and_back(self, clusters, file, sentence, send):
        """send(n) has one command applied and one refused by the runtime, and returns the refusal.

        Returns how often it ran.
        """
        other, is_over, refusals = with_other_runtime(file, sentence.encode()), threading.Event(), []

        def load():
            while not is_over.wait(LOAD_PAUSE_SECONDS):
                refusals.append(send(len(refusals)))

        with concurrent.futures.ThreadPoolExecutor() as pool:
            loading = pool.submit(load)
            try:
                for step, wording in ((None, sentence), (other, sentence.upper()), (file, sentence)):
                    for shard, self.nodes in enumerate(clusters if step else [], 1):
                        self.lockstep("machine", "upgrade", step, "--shard", shard)
                        runtime = self.json("machine", "versions")["active"]["runtime"]
                        self.assertEqual(runtime.endswith(" 9.9.9"), step == other, runtime)
                        self.assertIn(f"runtime {runtime}", self.lockstep("machine", "versions"))
                        self.wait(lambda: f"runtime is {runtime}" in self.lockstep("status", "--shard", shard))
                    seen = len(refusals)
                    self.wait(lambda: loading.done() or len(refusals) > seen + 5 and wording in refusals[-1])
            finally:
                is_over.set()
            loading.result()
        for cluster in clusters:
            cluster.wait_equal()
            cluster.wait_hashes()
            self.assertEqual([], [path for node in cluster.nodes for path in node.data.glob("divergence-*")])
        say(f"{2 * len(refusals)} commands, all answered")
        return len(refusals)

    def start_bank(self, file, nodes=3):
        self.nodes = self.cluster(nodes=nodes, machine=str(file))
        self.nodes.machine_may_fail = False
        self.nodes.start_steady()
        self.lockstep("propose", "open alice")
        self.lockstep("state", "quota", "100B")

    def bank_there_and_back(self, file):
        def send(number):
            self.assertEqual(self.lockstep("propose", "deposit alice 1"), f"{number + 1}\n")
            return self.lockstep("propose", "open bob", code=5)

        self.start_bank(file)
        self.there_and_back([self.nodes], file, "and delete data or run", send)


class Runtimes(RuntimeCase):
    def test_a_managed_machine(self):
        self.machine(f"build {BANK}")
        self.bank_there_and_back(self.folder / "bank.so")

    def test_a_runtime_that_cannot_read_the_state_is_refused_and_one_without_a_way_back_needs_a_confirmation(self):
        self.machine(f"build {BANK}")
        file = self.folder / "bank.so"
        self.start_bank(file, nodes=1)
        unable, later = with_other_runtime(file, formats=(1, 1)), with_other_runtime(file, formats=(1, 0))
        refusal = self.lockstep("machine", "upgrade", unable, "--confirm", "system", code=5)
        self.assertRegex(" ".join(refusal.split()), "dry run failed.*runtime cannot read the format")
        self.assertIn("only a backup leads back", self.lockstep("machine", "upgrade", later, code=5))
        self.assertNotIn("9.9.9", self.lockstep("machine", "versions"))
        self.lockstep("machine", "upgrade", later, "--confirm", "system")
        self.assertIn("dry run failed", self.lockstep("machine", "upgrade", file, code=5))
        self.assertEqual(self.lockstep("propose", "deposit alice 1"), "1\n")


class Rust(RuntimeCase):
    """This is in the extended suite `upgrade`."""

    def test_a_managed_machine_in_rust(self):
        self.shell(
            f"rustc --edition 2021 --crate-type rlib --crate-name lockstep_state -L {settings.BUILD}/sdk {CRATE}/lib.rs"
        )
        self.shell(
            "rustc --edition 2021 --crate-type cdylib --extern "
            "lockstep_state=liblockstep_state.rlib -C strip=debuginfo "
            f"{BANK.parent}/rust/bank.rs -o rust.so"
        )
        self.bank_there_and_back(self.folder / "rust.so")


if __name__ == "__main__":
    main()
