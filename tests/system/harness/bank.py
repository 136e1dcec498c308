# SPDX-License-Identifier: Apache-2.0
"""The clients that can call the bank of examples/service: the stubs, the libraries and the command line."""

import dataclasses
import functools
import json
import pathlib
import re
import shutil
import subprocess

from grpc import StatusCode

from harness import node, process, settings
from harness.clients import SECONDS, Failure, start_drivers

EXAMPLE = settings.SOURCE / "examples/service"
DEPOSIT = "/bank.v1.Bank/Deposit"
STATUS_NAMES = {status.value[0]: status.name for status in StatusCode}

# The sections of the example's README. Only the full length has the languages that need a compiler.
STUBS = ["Python", "Node.js", *(["Go", "C++", "Java"] if settings.FULL else [])]


class Program:
    """A client that answers each line of its input with one line. It ends with its `with` block."""

    def __init__(self, *command, directory=None, variables=None):
        environment = process.clean_environment(variables)
        del environment["GRPC_CLIENT_CHANNEL_BACKUP_POLL_INTERVAL_MS"]  # users do not have the harness's tuning

        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self.popen = subprocess.Popen(process.dies_with_us(command), env=environment, cwd=directory, **pipes)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with self.popen:
            process.end(self.popen)

    def __call__(self, line):
        print(line, file=self.popen.stdin, flush=True)
        return self.popen.stdout.readline()

    def is_connected_to(self, host):
        _, connections, _ = process.run(["ss", "-Htnp", "state", "established"])
        return re.search(rf"{re.escape(host)}\]?:\d+ .*pid={self.popen.pid},", connections) is not None


def copy(directory, example=EXAMPLE):
    folder = pathlib.Path(shutil.copytree(example, f"{directory}/service"))
    (folder / "node_modules").symlink_to(node.package() / "node_modules")
    return folder


def shell(folder, script):
    environment = {"GOCACHE": str(settings.BUILD / "tests/system/go-cache"), "PATH": "/usr/bin:/bin"}
    code, out, errors = process.run(["bash", "-ec", script], settings.timeout(300), environment, folder)
    assert code == 0, f"{script}\n{out}{errors}"


@functools.cache
def build_stub(folder, language):
    """Follow the README, whose last line in each section runs the client. Returns the script that runs it."""
    readme = (folder / "README.md").read_text()
    script = re.search(rf"(?s)\n## {re.escape(language)}\n.*?```sh\n(.*?)\n```", readme)[1]
    *build, run = script.splitlines()

    shell(folder, "\n".join([*build, "declare -p jars >variables 2>/dev/null || true"]))
    variables = (folder / "variables").read_text()
    return f"{variables}exec {run} -"


def start_stub(folder, language, endpoints, prefix=(), variables=()):
    script = build_stub(folder, language)
    return Program(*prefix, "bash", "-c", script, directory=folder, variables=dict(variables, ENDPOINTS=endpoints))


def field(number, data):
    """Encode a protobuf field of bytes."""
    size, head = len(data), bytes([number << 3 | 2])
    while size > 127:
        head += bytes([size & 127 | 128])
        size >>= 7
    return head + bytes([size]) + data


def deposit_request(name):
    return (field(1, name.encode()) + b"\x10\x05").hex()


def cents_of(response):
    """An AccountBalance has a short name, and then the cents as a varint."""
    balance = bytes.fromhex(response)
    varint = balance[balance.index(b"\x10") + 1 :]
    return sum((byte & 127) << 7 * at for at, byte in enumerate(varint))


@dataclasses.dataclass
class End:
    """How a deposit of 5 cents has ended. None is something that the client does not report."""

    outcome: str
    status: str | None = None
    key: str | None = None
    code: int | None = None
    cents: int | None = None
    position: int | None = None
    text: str | None = None
    retryable: bool | None = None  # after an unknown outcome, by the rule that the guides give for this client


class Stub:
    def __init__(self, enter, endpoints, folder, language, prefix=()):
        self.language = language
        self.program = enter(start_stub(folder, language, endpoints, prefix))

    def deposit(self, name, key=None, seconds=None):
        line = self.program(f"{name} {key}" if key else name)
        if balance := re.fullmatch(r"\w+ has (\d+) cents\n", line):
            return End("applied", cents=int(balance[1]))

        failure = re.match(r"(\w+), status (\d+), key (\S+): ", line)
        assert failure, f"{self.language} has printed {line!r}"
        outcome, status, key = failure.groups()
        words = re.findall("[A-Z][a-z]+", outcome) or outcome.split("_")
        outcome, status = " ".join(words).lower().removeprefix("outcome "), STATUS_NAMES[int(status)]
        return End(outcome, status, key, text=line, retryable=status in ("UNAVAILABLE", "DEADLINE_EXCEEDED", "ABORTED"))


class Package:
    """The Python or the Node.js library."""

    def __init__(self, add_cleanup, endpoints, language, prefix=()):
        self.client = start_drivers(add_cleanup, languages=[language], prefix=prefix)[0].open(endpoints.split(","))

    def deposit(self, name, key=None, seconds=SECONDS):
        options = {"idempotency_key": key} if key else {}
        try:
            result = self.client.call(method=DEPOSIT, request=deposit_request(name), timeout=seconds, **options)
        except Failure as error:
            if error.kind == "Refused":
                return End("refused", STATUS_NAMES[error.status], code=error.code)
            if error.kind in ("Unavailable", "Invalid", "Denied", "Skipped"):
                return End("not applied", text=str(error))
            outcome = {"OutcomeUnknown": "unknown", "ReplyGone": "reply gone"}[error.kind]
            return End(outcome, key=error.idempotency_key, retryable=error.retryable)
        return End("applied", cents=cents_of(result["reply"]), position=result["position"])


class CLibrary:
    EUNKNOWN, ETIMEDOUT = -15, -16

    def __init__(self, enter, endpoints, prefix=(), variables=None):
        self.program = enter(Program(*prefix, settings.CALL_LINES, endpoints, DEPOSIT, variables=variables))

    def deposit(self, name, key=None, seconds=SECONDS):
        return self.end_of(self.program(f"{int(seconds * 1000)} {deposit_request(name)} {key or ''}"))

    def deposit_together(self, name, count):
        """Start all deposits before the library can send one. Their ends are in any order."""
        line = f"{int(SECONDS * 1000)} {deposit_request(name)}"
        answers = [self.program(f"&{line}\n" * (count - 1) + line)]
        answers += [self.program.popen.stdout.readline() for _ in range(count - 1)]
        return [self.end_of(answer) for answer in answers]

    def grpc_calls(self):
        return int(self.program("?"))

    def end_of(self, line):
        *numbers, key, response, text = line.rstrip("\n").split(" ", 7)
        fate, error, status, code, position = map(int, numbers)

        if status:
            return End("refused", STATUS_NAMES[status], code=code)
        if not error:
            return End("applied", cents=cents_of(response), position=position)
        outcome = {1: "reply gone", 2: "not applied", 3: "unknown", 4: "not applied"}[fate]
        return End(outcome, key=key, text=text, retryable=error in (self.EUNKNOWN, self.ETIMEDOUT))


class CommandLine:
    """Each deposit is a new process, so it remembers nothing of earlier ones."""

    EXIT_CODES = {"applied": [0], "reply gone": [1], "refused": [5], "not applied": [3, 4, 5], "unknown": [1, 6]}

    def __init__(self, endpoints, prefix=()):
        self.endpoints, self.prefix = endpoints, prefix

    def deposit(self, name, key=None, seconds=SECONDS):
        flags = ["--to", self.endpoints, "--timeout", f"{int(seconds * 1000)}ms", "-o", "json"]
        flags += ["--idempotency-key", key] if key else []
        request = json.dumps({"name": name, "cents": 5})
        code, out, errors = process.run(
            [*self.prefix, settings.PROGRAM, "call", "Deposit", request, *flags], 2 * SECONDS
        )

        called = json.loads(out)
        outcome = called.get("outcome")  # None in an Error, before anything was sent
        if outcome is None and code == 6:
            end = End("unknown", key=key)
        elif outcome in (None, "not-appended", "skipped"):
            end = End("not applied", text=errors)
        elif outcome == "refused":
            end = End("refused", STATUS_NAMES[called["status"]], code=called["code"])
        elif called["response"] is not None:
            end = End("applied", cents=int(called["response"]["cents"]), position=int(called["position"]))
        else:
            end = End("reply gone" if outcome == "applied" else outcome, key=called["idempotency_key"])

        end.retryable = code == 6
        assert code in self.EXIT_CODES[end.outcome], f"exit {code}: {out}{errors}"
        return end
