/* SPDX-License-Identifier: Apache-2.0 */
/* count_machine.c - preloaded into a node, this runs only its state machine's process under callgrind, with the
 * options in VALGRIND_OPTS. `valgrind --trace-children=yes` cannot, because /proc/self/exe would be valgrind. */
#include <limits.h>
#include <unistd.h>

enum { WORDS_MAX = 16 };

int execvp(const char *file, char *const arguments[])
{
    char program[PATH_MAX] = "";
    if (readlink(file, program, sizeof program - 1) < 0) return execvpe(file, arguments, environ);

    char *words[WORDS_MAX + 1] = {(char[]){"valgrind"}, (char[]){"--tool=callgrind"}, program};
    for (size_t i = 1; arguments[i] != NULL && i + 2 < WORDS_MAX; i++) words[i + 2] = arguments[i];
    return execvpe(words[0], words, environ);
}
