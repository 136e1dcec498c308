/* SPDX-License-Identifier: Apache-2.0 */
/* embedded.h - files that are part of the program, so that the program needs no installation. meson.build names the
 * files, and embed.sh makes the lists. Each list ends with a name of NULL. */
#ifndef LOCKSTEP_CLI_KIT_EMBEDDED_H
#define LOCKSTEP_CLI_KIT_EMBEDDED_H

#include <stddef.h>

struct embedded_file {
    const char *folder, *name; /* the last two parts of the file's path in the tree */
    size_t bytes;
    const char *text; /* followed by a zero */
};

/* For `machine build`: the public headers, the runtimes, build.sh, and the extensions' parts of the build. */
extern const struct embedded_file embedded_build_files[];
/* For `machine new`: the files of examples/templates and examples/service, and the extensions' templates. */
extern const struct embedded_file embedded_templates[];
/* For `machine new --service`: the channel configuration of examples/service, in each language. */
extern const struct embedded_file embedded_channels[];
/* For `machine new --rust`: the crate lockstep-state. */
extern const struct embedded_file embedded_crate[];
/* For `machine new --typescript`: the npm package lockstep-machine. Empty without that extension. */
extern const struct embedded_file embedded_package[];

#endif
