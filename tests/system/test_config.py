# SPDX-License-Identifier: Apache-2.0
"""`config check` and `config check --show`."""

import json
import os
import pathlib
import shutil
import socket

from harness import privileges, process, settings
from harness.case import Case, main

CHECKS = ["file", "machine", "addresses", "directory", "certificates", "access", "disk", "memory"]


class Config(Case):
    def config(self, *words, prefix=(), **environment):
        code, out, _ = process.run(
            [settings.PROGRAM, "config", *words, "-o", "json"],
            settings.timeout(120),
            environment,
            self.directory,
            prefix,
        )
        printed = json.loads(out)
        return code, {check["name"]: check for check in printed["checks"]} if "checks" in printed else printed

    def files(self):
        return sorted(pathlib.Path(self.directory).rglob("*"))

    def finds(self, name, result, text, *words, **options):
        """Only this check may fail."""
        code, checks = self.config("check", *words, **options)
        self.assertEqual(checks[name]["result"], result, checks)
        self.assertRegex(checks[name]["text"], text)
        self.assertEqual(bool(checks[name]["advice"]), result != "ok")
        self.assertEqual([other for other in CHECKS if other != name and checks[other]["result"] == "failed"], [])
        self.assertEqual(code, 2 if result == "failed" else 0)

    def test_each_mistake_is_named_and_nothing_is_left_behind(self):
        cluster = self.cluster(nodes=1, tls=True)
        before = self.files()
        self.finds("directory", "ok", "no data yet")
        self.finds("memory", "failed", "the memory limit is 64 MiB", "--testing.memory", "64MiB")
        self.finds("machine", "failed", "absent", "--machine", "absent")
        self.finds("addresses", "failed", "192.0.2.1:1 cannot be bound", LOCKSTEP_LISTEN_PEER="192.0.2.1:1")
        with socket.create_server(("127.0.0.1", cluster["n1"].peer_port)):
            self.finds("addresses", "failed", "already in use")
        self.finds(
            "addresses", "failed", "are the same port", LOCKSTEP_LISTEN_MONITOR=f"0.0.0.0:{cluster['n1'].client_port}"
        )
        self.finds("directory", "failed", "a/b cannot be written", LOCKSTEP_DATA="a/b/c")
        self.finds("directory", "failed", "Not a directory", LOCKSTEP_DATA="lockstep.toml")
        self.finds("certificates", "failed", "admin.key", "--tls.key", "tls/admin.key")
        self.assertEqual(self.config("check", "--limits.ring", "1")[0], 2)
        self.assertEqual(self.files(), before)
        cluster.authority.node("n1", "--valid", "3d")
        self.finds("certificates", "ok", "valid until")
        cluster.authority.node("n1", "--valid", "11m")  # less than a sixth, since the certificate began an hour ago
        self.finds("certificates", "warning", "valid only until")

    def test_two_proxies_with_equal_permissions_get_a_warning(self):
        cluster = self.cluster(nodes=1, tls=True)
        read, write = "read:/bank.v1.Bank/*", "write:/bank.v1.Bank/*"
        cluster.grant("gw1", ["proxy", read, write])
        cluster.grant("billing", [read, write])
        cluster.grant("reports", ["proxy", read])
        cluster.grant("shop", ["proxy", read, "write:/shop.v1.Shop/*"])
        self.finds("access", "ok", "5 clients")

        cluster.grant("gw2", [write, "proxy", read])
        self.finds("access", "warning", "the proxies gw1 and gw2 have equal permissions")

        cluster.grant("gw2", ["proxy", "write"])
        self.assertEqual(self.config("check")[1]["access"]["result"], "skipped")

    def test_a_disk_that_is_too_small_or_in_memory_is_named(self):
        self.cluster(nodes=1)["n1"].data.mkdir()
        for size, result, text in [("1m", "failed", "the journal needs 64"), ("100m", "warning", "in memory")]:
            self.finds(
                "disk", result, text, prefix=privileges.with_mounts(f"mount -t tmpfs -o size={size},mode=700 none n1")
            )

    def test_a_read_only_folder_is_named_with_the_setting_of_systemd(self):
        self.cluster(nodes=1)
        read_only = privileges.with_mounts('mount --bind -o ro . . && cd "$PWD"')
        self.assertIn("ReadWritePaths=", self.config("check", prefix=read_only)[1]["directory"]["advice"])
        code, _, errors = process.run(
            [settings.PROGRAM, "serve"], settings.timeout(30), directory=self.directory, prefix=read_only
        )
        self.assertEqual((code, "ReadWritePaths=" in errors), (1, True), errors)

    def test_modes_do_not_count_on_a_read_only_volume_or_without_the_check(self):  # F15
        cluster = self.cluster(nodes=1, tls=True)
        volume = cluster.directory / "host/volume"
        volume.mkdir(parents=True)
        shutil.copy(settings.BUILD / "kv.so", volume)
        shutil.copy(cluster.directory / "tls/n1.key", volume)
        volume.chmod(0o777)
        (volume / "n1.key").chmod(0o644)
        machine, key = ("--machine", "host/volume/kv.so"), ("--tls.key", "host/volume/n1.key")
        as_systemd = privileges.with_mounts("mount --bind -o ro host host")
        in_memory = "mkdir -p memory && mount -t tmpfs -o mode=1777 none memory && cp -p host/volume/* memory && "
        show = "mount --bind -o ro memory host/volume"
        for prefix in ((), as_systemd, privileges.with_mounts(in_memory + show)):
            self.finds("machine", "failed", "other users may write it", *machine, prefix=prefix)
            self.finds("certificates", "failed", "open to other users", *key, prefix=prefix)
        frozen = privileges.with_mounts(in_memory + "mount --options-mode ignore -o remount,ro memory && " + show)
        self.finds("machine", "ok", "kv", *machine, prefix=frozen)
        self.finds("certificates", "failed", "open to other users", *key, prefix=frozen)
        as_kubernetes = in_memory + (
            "(cd memory && mkdir ..2026_01 && mv * ..2026_01 && ln -s ..2026_01 ..data && ln -s ..data/* .) && " + show
        )
        self.finds("machine", "ok", "kv", *machine, *key, prefix=privileges.with_mounts(as_kubernetes))
        (volume / "kv.so").chmod(0o666)
        self.finds(
            "machine",
            "failed",
            "kv.so: other users may write it",
            *machine,
            prefix=privileges.with_mounts(as_kubernetes),
        )
        self.finds("machine", "ok", "kv", *machine, *key, LOCKSTEP_CHECK_FILE_MODES="false")

    def test_the_group_of_a_pod_may_write_and_a_named_group_may_not(self):  # F15
        data = self.cluster(nodes=1)["n1"].data
        data.mkdir()
        data.chmod(0o2770)
        group = os.getegid() if os.geteuid() == 0 else 0  # see privileges.with_mounts()
        for groups, result, text in (
            ("", "ok", "no data yet"),
            (f"staff:x:{group}:ann\n", "failed", "other users may write it"),
        ):
            pathlib.Path(self.directory, "group").write_text(groups)
            pathlib.Path(self.directory, "nsswitch").write_text("passwd: files\ngroup: files\nhosts: files\n")
            self.finds(
                "directory",
                result,
                text,
                prefix=privileges.with_mounts(
                    "mount --bind group /etc/group && mount --bind nsswitch /etc/nsswitch.conf"
                ),
            )

    def test_a_running_node_s_directory_is_compared_with_the_file(self):
        cluster = self.cluster(nodes=1).start()
        node = cluster.settled()
        self.finds("addresses", "ok", "the node is running")
        self.finds("directory", "failed", 'belongs to cluster "system"', "--cluster", "other")
        self.finds("directory", "failed", "agreed on rings of at least 16MiB", "--limits.ring", "8MiB")
        (cluster.directory / "unmounted").mkdir()
        self.finds("directory", "failed", "there is no journal in .*unmounted", "--storage.journal_dir", "unmounted")
        cluster.config.write_text(cluster.config.read_text().replace("node.n1", "node.n7"))
        self.finds("directory", "failed", "belongs to node 'n1'")
        node.write(b"put a 1")

    def test_a_lost_plugin_is_replaced_from_the_data_directory_as_advised(self):
        plugin = pathlib.Path(shutil.copy(settings.BUILD / "kv.so", self.directory))
        plugin.chmod(0o600)
        cluster = self.cluster(nodes=1, machine=str(plugin)).start()
        node = cluster.settled()
        node.write(b"put a 1")
        node.terminate()
        plugin.unlink()

        advice = "copy any version from .*n1/plugins"
        self.assertRegex(self.config("check")[1]["machine"]["advice"], advice)
        node.start()
        self.assertNotEqual(node.wait_exit(), 0)
        self.assertRegex(node.tail(), advice)

        shutil.copy(next(node.data.glob("plugins/*.so")), plugin)
        node.start()
        cluster.settled().write(b"put a 2")

    def test_a_journal_is_moved_as_advised_and_a_missing_log_is_named(self):
        cluster = self.cluster(nodes=1).start()
        node, journals = cluster.settled(), cluster.directory / "journals"
        node.write(b"put a 1")
        cluster.stop()
        (journals / "n1").mkdir(parents=True)
        (node.data / "journal").rename(journals / "n1/journal")
        self.finds("directory", "ok", "belongs to n1", "--storage.journal_dir", "journals")
        node.start(["--storage.journal_dir", "journals"])
        self.assertEqual(cluster.settled().read(b"get a").reply, b"1")
        cluster.stop()
        (node.data / "data.mdb").unlink()
        self.finds("directory", "failed", "has no data.mdb", "--storage.journal_dir", "journals")

    def test_each_value_is_shown_with_its_origin(self):
        self.cluster(nodes=2, tls=True)
        code, shown = self.config(
            "check",
            "--show",
            "--node",
            "n2",
            "--limits.ring",
            "8192KiB",
            LOCKSTEP_LIMITS_RING="32MiB",
            LOCKSTEP_DURABILITY="os",
        )
        self.assertEqual(code, 0)
        for key, value, origin in [
            ("machine", "kv", "line 2"),
            ("limits.ring", "8MiB", "flag"),
            ("data", "./n2", "line 11"),
            ("durability", "os", "LOCKSTEP_DURABILITY"),
            ("runner.on_fault", "skip", "default"),
            ("tls.key", "./tls/n2.key", "default"),
            ("storage.snapshot_age", "24h", "default"),
            ("access.admin", "monitor,read,write,operate,tail,deploy,backup", "file"),
        ]:
            self.assertIn({"key": key, "value": value, "origin": origin}, shown["settings"])


if __name__ == "__main__":
    main()
