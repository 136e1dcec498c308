# SPDX-License-Identifier: Apache-2.0
"""Rows of `./dev bench features`: snapshots, backups, and the tools that read them."""

from workbench import SECONDS_MAX, Row, Scenario, Workbench

from harness import settings
from harness.waiting import until

OFFSITE = f"OFFSITE_REMOTE=directory:remote sh {settings.SOURCE}/tools/dist/offsite.sh continuous $PWD/offsite"
CATCH_UP = "lockstep watch key --from 1 --count $COUNT --backup continuous 2>notes; grep -q 'catching up' notes"


def start_for_puts(bench: Workbench) -> None:
    bench.start(bench.build.catalog())
    bench.write("commands", (f"put key{number * 7919 % bench.count} {number:080}" for number in range(bench.count)))


def prepare_snapshot(bench: Workbench) -> None:
    start_for_puts(bench)
    bench.shell("lockstep propose - <commands")


def follow_commands(bench: Workbench) -> None:
    """Make a continuous backup with an empty base, so that all lines of the file `commands` are in its log."""

    def has_copied_all() -> bool:
        ends = [int(log.name.split("-")[2]) for log in bench.directory.glob("continuous/*/log-*") if not log.suffix]
        return max(ends, default=0) >= index

    follower = bench.spawn("backup", "follow", "continuous", "--every", "100ms")
    until(lambda: any(bench.directory.glob("continuous/*/base-*")), SECONDS_MAX, "a base")
    bench.shell("lockstep propose - <commands")

    index = bench.node.status_now().applied_index
    until(has_copied_all, SECONDS_MAX, "the log is copied")
    follower.terminate()
    follower.wait()


def prepare_backup(bench: Workbench) -> None:
    start_for_puts(bench)
    follow_commands(bench)

    (bench.directory / "offsite").mkdir()
    bench.write("rclone.conf", ["[directory]", "type = local"])
    bench.environment["RCLONE_CONFIG"] = "rclone.conf"


def forget_events(bench: Workbench) -> None:
    """After a restart, the node no longer has the events before its snapshot."""
    bench.shell("lockstep member snapshot n1")
    bench.node.terminate()
    bench.node.cluster.start().ready()


def lose_events(bench: Workbench) -> None:
    prepare_backup(bench)
    forget_events(bench)


def start_plain(bench: Workbench) -> None:
    flags = f"-DRECORDS={bench.count}"
    bench.start(bench.build.plugin(f"records-{bench.count}", "tests/system/records.c", flags=flags))
    bench.shell("lockstep propose change")


def silent(name: str, item: str, command: str) -> Row:
    return Row(name, item, command, prints_items=False)


SCENARIOS = [
    Scenario(
        200_000,
        prepare_snapshot,
        [
            silent("`backup create`", "command", "lockstep backup create --to file"),
            silent("`member snapshot`", "key", "lockstep member snapshot n1"),
        ],
    ),
    Scenario(
        1_000_000,
        start_plain,
        [silent("a snapshot in a fork", "object", "lockstep member snapshot n1")],
    ),
    Scenario(
        100_000,
        prepare_backup,
        [
            silent("`backup verify`", "command", "lockstep backup verify continuous"),
            silent("`machine replay --key`", "command", "lockstep machine replay continuous --key key0"),
            silent("an off-site copy", "command", OFFSITE),
        ],
    ),
    Scenario(100_000, lose_events, [Row("`watch --backup`", "event", CATCH_UP)]),
]
