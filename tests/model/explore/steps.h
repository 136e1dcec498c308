/* SPDX-License-Identifier: Apache-2.0 */
/* steps.h - explores every interleaving of a few processes that share words of memory.
 * Each process is a deterministic C function that accesses shared memory only through ring_word_load(),
 * ring_word_store(), ring_word_copy() and steps_wait(). So the next access depends only on the loaded values.
 *
 * Therefore each process runs by itself: a run gets the known values and stops at the first load whose value is not
 * known. The loaded values identify a local state, which is remembered. The interleavings are then a graph whose nodes
 * are the local states and the values of the words. The search is depth-first and visits no state twice (states are
 * compared by 128-bit hashes). With steps_merge(), a process says that earlier values do not matter any more.
 *
 * A step is one access, or several glued accesses. A step that no other process can notice is taken at once, because
 * the order does not matter: no other process stores this word or, for a store, loads it. The search learns on the way
 * which process uses which word, and repeats until nothing new is learnt. All shared words are accessed with sequential
 * consistency, so there are no other orders to explore. */
#ifndef LOCKSTEP_TESTS_MODEL_EXPLORE_STEPS_H
#define LOCKSTEP_TESTS_MODEL_EXPLORE_STEPS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "storage/shared_ring/ring_segment.h"

enum { STEPS_PROCESSES_MAX = 3, STEPS_WORDS_MAX = 32768 };

struct steps_process {
    const char *name;
    void (*reset)(void); /* resets the private memory */
    void (*run)(void);
};

/* Declares that the memory at `at` holds the shared words from first_word on. Several regions may hold the same words,
 * like the mappings of several processes. */
void steps_region(const volatile void *at, size_t bytes, uint32_t first_word);
void steps_initial(uint32_t word, uint64_t value); /* default: 0 */
/* name   writes the name of a word, for printed paths
 * glued  whether an access to this word belongs to the same step as the access before */
void steps_describe(void (*name)(uint32_t word, char *to, size_t capacity), bool (*glued)(uint32_t word));
void steps_forget(void); /* undoes the three functions above */

/* Waits until the word is not 0, then sets it to 0. */
void steps_wait(ring_word *word);
/* Says that the further behaviour of this process depends only on `key` and on words that it loads from now on. All its
 * local states with this key are then the same. The key has to include the place in the program. */
void steps_merge(uint64_t key);
/* Reports a broken rule. Does not return. */
_Noreturn void steps_broken(const char *what);
#define steps_check(condition, what) ((condition) ? (void)0 : steps_broken(what))

struct steps_result {
    uint64_t states, steps, local_states;
    uint32_t longest;   /* the most accesses of a process */
    const char *broken; /* the broken rule, with its path on stdout; NULL = none */
};
/* Runs the exploration. Also reports a process that makes more than accesses_max accesses, because such a process may
 * never end, and a process that waits although no other is running. Outside of this function, ring_word_load() and the
 * others access memory normally. */
struct steps_result steps_explore(const struct steps_process *processes, unsigned count, uint32_t accesses_max);

#endif
