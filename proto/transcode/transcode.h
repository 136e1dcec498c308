/* SPDX-License-Identifier: Apache-2.0 */
/* transcode.h - converts messages between protobuf and protobuf's JSON mapping, by a descriptor set. C and C++.
 * transcode.cc is a shared module, because libprotobuf and libstdc++ would cost every process of lockstep memory and
 * time at its start. Input can crash it, so the product uses it through server/transcoder/json_process.h.
 * Thread: any; each transcoder has one owner.
 * See SV14 in server/api/README.md. */
#ifndef LOCKSTEP_PROTO_TRANSCODE_TRANSCODE_H
#define LOCKSTEP_PROTO_TRANSCODE_TRANSCODE_H

#include <stddef.h>
#include <stdint.h>

#include "base/slice.h"

#ifdef __cplusplus
extern "C" {
#endif

enum { TRANSCODE_WHY_BYTES = 256 };

struct transcoder;

/* Each error comes with a text in `why`, which may quote the input. */
struct transcode_module {
    /* descriptors  as protoc --include_imports --descriptor_set_out writes them; not needed after the call
     * Errors       EINVAL; ENOMEM */
    int (*open)(struct slice descriptors, struct transcoder **ret, char why[TRANSCODE_WHY_BYTES]);

    /* Takes NULL. */
    void (*close)(struct transcoder *transcoder);

    /* An unknown field is an error, and so is all that transcode_check.hpp lists. An empty text is the empty message.
     * The result does not depend on the spelling, except for the order of the entries of a map.
     * type    "bank.v1.Account"
     * ret     valid until the transcoder's next call, and no input for that call
     * Errors  EINVAL; ENOMEM */
    int (*to_protobuf)(struct transcoder *transcoder, struct slice type, struct slice json, struct slice *ret,
                       char why[TRANSCODE_WHY_BYTES]);

    /* The JSON has no line break. Fields have their names from the .proto file, and default values are left out.
     * Errors  EINVAL; ENOMEM; ETOOBIG: the JSON would exceed json_bytes_max */
    int (*to_json)(struct transcoder *transcoder, struct slice type, struct slice message, size_t json_bytes_max,
                   struct slice *ret, char why[TRANSCODE_WHY_BYTES]);
};

/* The module's only symbol. Raise the number when the binary interface changes: a node may load the module of a
 * newer package. */
extern const struct transcode_module transcode_module_1;

/* Load the module from the binary's directory, or else from the install directory. The module stays loaded.
 * Returns NULL if the module is missing or cannot be loaded. Blocks. */
const struct transcode_module *transcode_module_load(char why[TRANSCODE_WHY_BYTES]);

#ifdef __cplusplus
}
#endif

#endif
