/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_transcode.c - reads the input as JSON, as a message, and as changes to the descriptors. */
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "proto/transcode.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

extern const uint8_t shapes_descriptors[];
extern const size_t shapes_descriptors_bytes;

enum { JSON_BYTES_MAX = 1 << 16 };

static const struct transcode_module *const module = &transcode_module_1;
static char why[TRANSCODE_WHY_BYTES];

static void convert(struct transcoder *transcoder, struct transcode_bytes input)
{
    const struct transcode_bytes type = {(const uint8_t *)"shapes.Shape", 12};
    struct transcode_bytes result;
    if (module->to_protobuf(transcoder, type, input, &result, why) == 0) input = result;
    if (module->to_json(transcoder, type, input, JSON_BYTES_MAX, &result, why) != 0) return;
    lk_assert(result.count <= JSON_BYTES_MAX);
    lk_assert(memchr(result.at, '\n', result.count) == NULL);
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    static struct transcoder *shapes;
    struct transcoder *changed = NULL;
    if (shapes == NULL)
        lk_assert(module->open((struct transcode_bytes){shapes_descriptors, shapes_descriptors_bytes}, &shapes, why) ==
                  0);
    convert(shapes, (struct transcode_bytes){bytes, count});

    /* After each '!' at the beginning, two bytes say where the third byte goes into the descriptors. */
    if (count == 0 || bytes[0] != '!') return 0;
    uint8_t *descriptors = memcpy(malloc(shapes_descriptors_bytes), shapes_descriptors, shapes_descriptors_bytes);
    for (; count >= 4 && bytes[0] == '!'; bytes += 4, count -= 4)
        descriptors[(size_t)(bytes[1] << 8 | bytes[2]) % shapes_descriptors_bytes] = bytes[3];
    if (module->open((struct transcode_bytes){descriptors, shapes_descriptors_bytes}, &changed, why) == 0)
        convert(changed, (struct transcode_bytes){bytes, count});
    module->close(changed);
    free(descriptors);
    return 0;
}
