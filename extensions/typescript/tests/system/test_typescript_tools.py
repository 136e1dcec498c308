# SPDX-License-Identifier: Apache-2.0
"""`machine new` and `local --watch` with TypeScript."""

from harness import typescript
from harness.case import full_length_only, main
from test_kit import KitCase
from test_local_watch import WatchCase


class New(KitCase):
    def test_typescript_excludes_the_other_templates(self):
        self.assertIn("--typescript alone", self.machine("new both --typescript --cpp", 2))


class Watch(WatchCase):
    @full_length_only
    def test_typescript_follows_imports_and_shows_an_exception_with_its_line(self):
        head = "import { command } from 'lockstep-machine';\nimport { work } from './lib/work';\n"
        self.save("app.ts", head + "export const run = command(() => work());\n")
        local = self.watch("app.ts", "--nodes", 1)
        local.expect("failed")
        (self.root / ".npm").mkdir()
        typescript.npm_install(self.root / ".npm")
        (self.root / ".npm/node_modules").rename(self.root / "node_modules")
        local.expect("failed")  # the packages have started another build, which misses the import

        self.save("lib/work.ts", "export function work() {\n  throw new Error('planted');\n}\n")
        local.expect("writable")

        local.call("propose", "run")
        local.wait(lambda: "lib/work.ts:2" in "".join(local.texts("log")))

        self.save("lib/work.ts", "export const work = () => 42;\n")
        local.expect("active")
        self.assertEqual(local.call("propose", "run"), "42")

        self.assertIn("TABLE/ID", local.call("show", "notes", "1"))
        local.call("show", "notes/1")  # probes for shards and entities
        self.assertNotRegex(local.call("machine", "calls"), "Shards|Entities")


if __name__ == "__main__":
    main()
