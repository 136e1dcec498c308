# SPDX-License-Identifier: Apache-2.0
"""No call stalls or crashes the TypeScript engine, and every replica stops a call at the same step (TS2)."""

import itertools
import json
import pathlib
import re
import resource

from harness import settings
from harness.case import main
from test_typescript import Project

TOO_MANY_STEPS = "refused (code 1002): the call takes too many steps"
REQUEST_BYTES_MAX = 1_000_000
STEPS_OF_A_CALL = 100_000_000

# The work of one operation of costly.ts of each kind, which the engine must count.
STEPS_MIN = {
    "search": 4_000_000,  # matching characters
    "move": 1_000_000,  # blocks of 16 bytes
    "normalize": 3000 * 3000,  # pairs of accents in the wrong order
    "hashRope": 2**28,  # characters
}

# What the engine may take from the C library. Anything new must be deterministic, and be counted if it loops.
IMPORTS = {
    "counted": "bcmp memchr memcmp memcpy memmove memset snprintf strchr strcmp strlen strrchr strtod vsnprintf",
    "exact, in constant time": "ceil copysign floor fmax fmin frexp lrint lround rint round scalbn sqrt trunc",
    "for engine.c and heap.c": "abort free longjmp madvise malloc mprotect setjmp sigaction sscanf strsep sysconf",
    "for the keys of a dry run": "calloc",
    "in code that is never called": "clock_gettime fputc fwrite malloc_usable_size realloc strstr",
    "not from the library": "GLOBAL_OFFSET_TABLE_ lockstep_managed_load stack_chk_fail stack_chk_guard",
}

PIECES = [
    *'a9 0.-+@:/=(%"\\\0éΣ\ufdfa\u0301\u0316\ud800😀',
    "a.",
    "a-",
    "1:",
    "e9",
    "0x",
    "P1Y",
    "http://",
    "2030-01-07T",
]


class Arguments:
    """Generates JSON with long repetitions, deep nesting and colliding hashes, which provoke superlinear work."""

    def __init__(self, random):
        self.random = random

    def size(self, most):
        return self.random.choice([1, int(most ** self.random.random()), self.random.randint(1, most)])

    def text(self, room):
        pieces = self.random.choices(PIECES, k=self.random.randint(1, 3))
        return json.dumps("".join(piece * self.size(1 + room // len(json.dumps(piece)) // 3) for piece in pieces))

    def names(self, room):
        """QuickJS multiplies a string's hash by 263 for each character, so these all have the same hash."""
        blocks = itertools.product(["b0", "a" + chr(ord("0") + 263)], repeat=14)
        return [f'"{"".join(name)}"' for name in itertools.islice(blocks, self.size(1 + room // 50))]

    def structure(self, room):
        count = self.size(1 + room // 16)
        match self.random.randrange(8) if room > 16 else None:
            case 0:
                return "[" + ",".join([self.structure(room // count - 1)] * count) + "]"
            case 1 | 2:
                before, after = self.random.choice([("[", "]"), ('{"a":', "}")])
                depth = self.size(min(count, 4000))
                return before * depth + self.structure(room // 2) + after * depth
            case 3:
                return "[" + ",".join(self.names(room)) + "]"
            case 4:
                return "{" + ",".join(f"{name}:1" for name in self.names(room)) + "}"
            case 5:
                tag = self.random.choice(["$date", "$bigint", "$bytes", "__proto__", "toString"])
                return f'{{"{tag}":{self.random.choice([self.text, self.structure])(room - 16)}}}'
            case 6:
                return self.text(room)
        return self.random.choice(["null", "[]", "{}", "-0", "1e999", "5e-324", "9" * count, "0." + "3" * count])


class Steps(Project):
    def run_lines(self, file, *lines):
        """Return the output and the CPU time. A crash fails the test."""
        script = pathlib.Path(self.directory, "lines.txt")
        script.write_text("".join(f"{line}\n" for line in lines), encoding="utf-8")

        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        out = self.machine("run", file, script, "--call-timeout", "60s")
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return out, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime

    def load(self, name):
        """Build the state machine for call(), and return the reply to its query `names`."""
        self.file = self.build(name)
        out, self.start_seconds = self.run_lines(self.file, "? names")
        return json.loads(out.splitlines()[1])

    def timed_call(self, line):
        out, seconds = self.run_lines(self.file, line)
        seconds -= self.start_seconds
        print(f"{seconds:.2f} s of CPU time for {len(line)} characters: {line[:60]!a}")

        # Even CPU time grows on a slow or busy host. Only the extended suite has the host to itself.
        if settings.FULL:
            self.assertLess(seconds, 1, line[:200])
        return out, seconds

    def call(self, line):
        return self.timed_call(line)[0]

    def test_an_endless_loop_around_any_operation_reaches_the_limit(self):
        names = self.load("costly")
        for name, steps in STEPS_MIN.items():
            self.assertNotIn(TOO_MANY_STEPS, self.call(f'repeat ["{name}",0]'))
            self.assertIn(TOO_MANY_STEPS, self.call(f'repeat ["{name}",{STEPS_OF_A_CALL // steps + 1}]'))

        for name in settings.by_length([], [], names):
            self.assertIn(TOO_MANY_STEPS, self.call(f'repeat ["{name}",1e9]'))

    def test_a_link_of_a_prototype_chain_costs_several_steps(self):
        self.load("costly")
        for name in ("inherit", "instanceOf"):
            self.assertNotIn(TOO_MANY_STEPS, self.call(f'repeat ["{name}",1]'))
            self.assertIn(TOO_MANY_STEPS, self.call(f'repeat ["{name}",250]'))  # 25 million links

    def test_the_limit_is_at_the_same_step_in_every_process_whatever_came_before(self):
        file = self.build("costly")

        def stack_at_limit(*before):
            out, _ = self.run_lines(file, *before, "hash")
            self.assertIn(TOO_MANY_STEPS, out)
            return re.findall(r"costly\.ts:\d+", out)

        self.assertEqual(stack_at_limit('repeat ["json",20]', "? names"), stack_at_limit())

    def test_no_argument_of_a_common_schema_crashes_or_stalls_the_engine(self):
        # A stall is work that no step counts, so compare each call with the time that this host needs for all steps.
        self.load("costly")
        _, limit_seconds = self.timed_call('repeat ["call",1e9]')

        for_texts, for_structures = self.load("schemas")
        arguments = Arguments(self.random)

        for _ in range(settings.by_length(4, 8, 300)):
            names, generate = self.random.choice([(for_texts, arguments.text), (for_structures, arguments.structure)])
            request = f'{{"store":{{"{self.random.choice(names)}":{generate(REQUEST_BYTES_MAX - 100)}}}}}'
            if self.random.random() < 0.1:
                request = request[: self.random.randrange(1, len(request))]
            _, seconds = self.timed_call(request)
            self.assertLess(seconds, 8 * limit_seconds, request[:200])

    def test_the_engine_imports_only_known_functions(self):
        symbols = self.succeed("nm", "--undefined-only", settings.BUILD / "extensions/typescript/engine.o").split()[
            1::2
        ]
        names = {re.sub(r"^_+(isoc\d+_)?|_chk$", "", symbol) for symbol in symbols}
        self.assertEqual(names - set(" ".join(IMPORTS.values()).split()), set())


if __name__ == "__main__":
    main()
