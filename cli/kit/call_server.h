/* SPDX-License-Identifier: Apache-2.0 */
/* call_server.h - an internal mode of the binary, in which unit tests run the calls of a TypeScript plugin:
 *
 *   lockstep --call-server FILE.so
 *
 * The parent process (lockstep-machine/plugin.ts) owns the state, and undoes failed calls. A project has
 * its own copy of that file, so this protocol only grows.
 *
 * A message on standard input or output is a count of fields, followed by the length and the text of each field. Counts
 * and lengths have 32 bits, and are little-endian.
 *
 *   server   ready
 *   parent   KIND CLIENT TIME_MS POSITION TEXT...    a call, as for Served.call() in serve.ts
 *   server   OPERATION TEXT...                       any number of times: a function of Host in host.ts
 *   parent   TEXT...                                 its result; no fields for undefined or false
 *   server   log LINE                                any number of times
 *   server   result CODE REPLY */
#ifndef LOCKSTEP_CLI_KIT_CALL_SERVER_H
#define LOCKSTEP_CLI_KIT_CALL_SERVER_H

/* If the arguments select this mode, serve calls until the input ends, and exit. Otherwise return. */
void call_server_main(int argc, char **argv);

#endif
