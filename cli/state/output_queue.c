/* SPDX-License-Identifier: Apache-2.0 */
/* output_queue.c - see output_queue.h. */
#include "cli/state/output_queue.h"

#include <limits.h>
#include <poll.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cli/common/temporary.h"

struct output_queue output_queue_open(void)
{
    struct stat output;
    if (fstat(STDOUT_FILENO, &output) != 0 || S_ISREG(output.st_mode)) return (struct output_queue){.file = stdout};

    char path[STORAGE_PATH_BYTES_MAX];
    const int fd = cli_temporary_open(path);
    FILE *file = fd >= 0 ? fdopen(fd, "w") : NULL;
    return (struct output_queue){.file = file != NULL ? file : stdout};
}

bool output_queue_send(struct output_queue *queue, bool waits)
{
    if (queue->file == stdout) return true;
    if (fflush(queue->file) != 0 || ferror(queue->file)) return false;

    /* A pipe that is writable takes PIPE_BUF bytes without blocking. */
    struct pollfd output = {.fd = STDOUT_FILENO, .events = POLLOUT};
    while (waits || poll(&output, 1, 0) > 0) {
        char bytes[PIPE_BUF];
        const ssize_t count = pread(fileno(queue->file), bytes, sizeof bytes, queue->sent_bytes);
        if (count <= 0) return count == 0;

        if (fwrite(bytes, (size_t)count, 1, stdout) != 1 || fflush(stdout) != 0) break;
        queue->sent_bytes += count;
    }
    return true;
}

void output_queue_close(struct output_queue *queue)
{
    if (queue->file != stdout) (void)fclose(queue->file);
}
