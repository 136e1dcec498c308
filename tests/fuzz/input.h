/* SPDX-License-Identifier: Apache-2.0 */
/* input.h - reads a fuzzer's input byte by byte, so that a target can choose the next step. Thread: the target's. */
#ifndef LOCKSTEP_TESTS_FUZZ_INPUT_H
#define LOCKSTEP_TESTS_FUZZ_INPUT_H

#include <stddef.h>
#include <stdint.h>

struct input {
    const uint8_t *at;
    size_t left;
};

/* Returns 0 after the end of the input. */
static inline uint8_t input_byte(struct input *input)
{
    if (input->left == 0) return 0;
    input->left--;
    return *input->at++;
}

#endif
