/* SPDX-License-Identifier: Apache-2.0 */
/* main.c - lockstep-sim, as users get it: the simulator without hooks. */
#include "kit/sim/program.h"

int main(int argc, char **argv)
{
    return sim_program_run(argc, argv, nullptr);
}
