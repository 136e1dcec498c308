/* SPDX-License-Identifier: Apache-2.0 */
/* prying.c - linked into a machine by test_confinement.py. When the file is loaded, it says what its process can reach. */
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/stat.h>

__attribute__((constructor)) static void pry(void)
{
    struct stat inherited;
    const char *line = socket(AF_INET, SOCK_STREAM, 0) >= 0 ? "network" : "no network";
    fprintf(stderr, "prying: %s, %s, %s, %s\n", line, open(SECRET_FILE, O_RDONLY) >= 0 ? "file" : "no file",
            *getenv("PASSWORD") != 0 ? "password" : "no password",
            fstat(99, &inherited) == 0 ? "descriptor" : "no descriptor");
}
