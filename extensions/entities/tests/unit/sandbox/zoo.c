/* SPDX-License-Identifier: Apache-2.0 */
/* zoo.c - version 0 of the entities of extensions/entities/tests/unit/runtime, as a plugin. */
#include "extensions/entities/tests/unit/runtime/zoo.c"

LOCKSTEP_ENTITIES("zoo", "0", &cat, &dog, &fox, &cub, &box, &owl, &nest);
