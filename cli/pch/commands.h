/* SPDX-License-Identifier: Apache-2.0 */
/* commands.h - the headers that most commands include, precompiled for the quick builds. No file includes this one. */
#include <errno.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/output.h"
