/* SPDX-License-Identifier: Apache-2.0 */
/* zoo.c - version 0 of the entities of tests/unit/entities, as a plugin. */
#include "tests/unit/entities/zoo.c"

LOCKSTEP_ENTITIES("zoo", "0", &cat, &dog, &fox, &cub, &box, &owl, &nest);
