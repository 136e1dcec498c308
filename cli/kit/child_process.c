/* SPDX-License-Identifier: Apache-2.0 */
/* child_process.c - see child_process.h. */
#include "cli/kit/child_process.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/text.h"
#include "lockstep/errors.h"

#define CALL_TIMEOUT_NS_DEFAULT LOCKSTEP_SECONDS(5)  /* X9: a node with such a call is not ready */
#define CALL_TIMEOUT_NS_START   LOCKSTEP_SECONDS(10) /* in addition, for the calls of a start */
enum { GUEST_QUEUE_BYTES = 16 << 20, GUEST_TAIL_BYTES = 2 };

/* --- failures --- */

/* Returns the status of waitpid(). A process that is already dying keeps its own status. */
static int guest_kill(struct guest *guest)
{
    int status = 0;
    if (guest->pid == 0) return 0;
    (void)kill(guest->pid, SIGKILL);
    while (waitpid(guest->pid, &status, 0) < 0 && errno == EINTR) continue;
    (void)close(guest->socket);
    guest->pid = 0;
    return status;
}

void guest_stop(struct guest *guest)
{
    struct buffer *buffers[] = {&guest->entry, &guest->events, &guest->output, &guest->finished};
    (void)guest_kill(guest);
    if (guest->page != NULL) (void)munmap(guest->page, guest->memory_bytes);
    for (size_t i = 0; i < sizeof buffers / sizeof buffers[0]; i++) buffer_close(buffers[i]);
    *guest = (struct guest){0};
}

static bool guest_fail(struct guest *guest, const char *text)
{
    if (guest->pid != 0) text_printable(guest->failure, sizeof guest->failure, text, strlen(text));
    (void)guest_kill(guest);
    return false;
}

/* Word a fault as a node does. */
static bool guest_blame(struct guest *guest, enum guest_order order, bool is_late)
{
    const struct channel_board *board = guest->channel.board;
    int status = guest_kill(guest);
    struct machine_fault fault = {(uint16_t)guest->status.call.kind, CAUSE_SIGNAL, WTERMSIG(status)};
    char why[CHANNEL_TEXT_BYTES_MAX];
    if (order == GUEST_WRITE) fault.call = CALL_SNAPSHOT;
    if (WIFEXITED(status)) fault = (struct machine_fault){fault.call, CAUSE_EXIT, WEXITSTATUS(status)};
    if (guest->status.failed) fault = board->fault;
    text_printable(why, sizeof why, board->why, strnlen(board->why, sizeof why));
    if (is_late)
        snprintf(guest->failure, sizeof guest->failure, "%s" GUEST_HANGS, machine_call_text(fault.call));
    else if (fault.cause == CAUSE_FILE)
        snprintf(guest->failure, sizeof guest->failure, "%s", why);
    else if (fault.cause == CAUSE_STATE && fault.detail == LOCKSTEP_ECORRUPT)
        snprintf(guest->failure, sizeof guest->failure, "the snapshot cannot be restored: %s", why);
    else
        snprintf(guest->failure, sizeof guest->failure, "%s%s%s", fault_text(fault).text, why[0] != 0 ? ": " : "", why);
    return false;
}

/* --- taking turns --- */

/* Wait for the process. false = a call has made no progress within the call timeout. */
static bool guest_wait(struct guest *guest)
{
    const struct channel_board *board = guest->channel.board;
    uint64_t call_timeout_ns = guest->subject->call_timeout_ns + (guest->status.started ? 0 : CALL_TIMEOUT_NS_START);
    for (uint64_t seen = UINT64_MAX, since_ns = 0; poll(&(struct pollfd){guest->socket, POLLIN, 0}, 1, 20) <= 0;) {
        uint64_t progress = board->call_number + board->commands;
        if (progress != seen) since_ns = cli_now_ns();
        if (cli_now_ns() - since_ns >= call_timeout_ns) return false;
        seen = progress;
    }
    return true;
}

static void guest_take_event(struct guest *guest, struct mailbox_record record)
{
    struct event_record head;
    if (record.type != RECORD_EVENT || record.count < sizeof head) return;
    memcpy(&head, record.bytes, sizeof head);
    struct word all = {(const char *)record.bytes + sizeof head, record.count - sizeof head};
    if (head.name_bytes <= all.bytes)
        parcel_put(&guest->events, (int32_t)head.position, (struct word){all.text, head.name_bytes},
                   (struct word){all.text + head.name_bytes, all.bytes - head.name_bytes});
}

/* H7: all events of a command come before its answer. */
static void guest_take_answer(struct guest *guest, const struct runner_answer *answer)
{
    struct word events = word_of_buffer(&guest->events), later = events;
    while (parcel_first(later).number == (int32_t)answer->position && parcel_take(&later, &(struct parcel){0}))
        continue;
    events.bytes -= later.bytes;
    parcel_put(&guest->output, answer->reply.error != 0 ? GUEST_UNANSWERED : answer->reply.code,
               (struct word){(const char *)answer->reply.body, answer->reply.body_bytes}, events);
    if (events.bytes > 0) buffer_consume(&guest->events, events.bytes);
}

static void guest_take_state(struct guest *guest, struct mailbox_record record)
{
    if (record.type == RECORD_STATE_ABORT)
        (void)guest_fail(guest, "snapshot_begin() or snapshot_write() returned an error");
    else if (record.type == RECORD_STATE && guest->successor != NULL)
        (void)guest_put_state(guest->successor, record.bytes, record.count);
    else if (record.type == RECORD_STATE)
        kit_append(&guest->output, (struct word){(const char *)record.bytes, record.count});
}

static void guest_empty_mailboxes(struct guest *guest)
{
    struct channel *c = &guest->channel;
    struct mailbox *boxes[] = {&c->lines, &c->events, &c->answers, &c->state};
    struct mailbox_record record;
    struct runner_answer answer;
    for (; mailbox_peek(&c->lines, &record); mailbox_pass(&c->lines))
        if (guest->subject->is_heard) fprintf(stderr, "  log: %.*s\n", (int)record.count, (const char *)record.bytes);
    for (; mailbox_peek(&c->events, &record); mailbox_pass(&c->events)) guest_take_event(guest, record);
    for (; channel_peek_answer(c, &answer); mailbox_pass(&c->answers)) guest_take_answer(guest, &answer);
    for (; mailbox_peek(&c->state, &record); mailbox_pass(&c->state)) guest_take_state(guest, record);
    for (size_t i = 0; i < sizeof boxes / sizeof boxes[0]; i++) {
        guest->has_more |= mailbox_release(boxes[i]);
        if (boxes[i]->broken) (void)guest_fail(guest, fault_text((struct machine_fault){.cause = CAUSE_GARBAGE}).text);
    }
}

/* Let the process run until it is done or has to wait. */
static bool guest_step(struct guest *guest, enum guest_order order)
{
    uint8_t byte = (uint8_t)order;
    if (guest->pid == 0) return false;
    (void)send(guest->socket, &byte, 1, MSG_NOSIGNAL);
    bool is_late = !guest_wait(guest), is_alive = !is_late && recv(guest->socket, &byte, 1, 0) == 1;
    guest->has_more = byte != 0;
    channel_status_read(&guest->channel, &guest->status);
    guest_empty_mailboxes(guest);
    if (guest->pid != 0 && (!is_alive || guest->status.failed)) return guest_blame(guest, order, is_late);
    return guest->status.parked ? guest_fail(guest, "a log entry has a type that this build does not know")
                                : guest->pid != 0;
}

static bool guest_run(struct guest *guest, enum guest_order order)
{
    while (guest_step(guest, order) && guest->has_more) continue;
    return guest->pid != 0;
}

static bool guest_finish(struct guest *guest, enum guest_order order)
{
    static struct application figures;
    if (guest->pid != 0) guest->channel.board->application_step = APPLICATION_WANTED;
    if (!guest_run(guest, order)) return false;
    buffer_close(&guest->finished);
    guest->finished = guest->output;
    guest->output = (struct buffer){0};
    guest->answer = word_of_buffer(&guest->finished);
    guest->state = (struct guest_state){guest->status.state_hash, guest->status.tick_due_ns, ""};
    if (guest->channel.board->application_step != APPLICATION_READY) return true;
    channel_application_take(&guest->channel, &figures);
    for (size_t i = figures.totals.type_count; i-- > 0;)
        if (figures.types[i].faults > 0) strcpy(guest->state.faulty_type, figures.types[i].name);
    return true;
}

bool guest_work(struct guest *guest)
{
    return guest_finish(guest, GUEST_WORK);
}

static bool guest_put_record(struct guest *guest, enum record_type type, const void *bytes, size_t count)
{
    while (guest->pid != 0 && !mailbox_put(&guest->channel.inbox, type, bytes, count)) guest_step(guest, GUEST_WORK);
    return guest->pid != 0;
}

bool guest_put_state(struct guest *guest, const void *bytes, size_t count)
{
    for (size_t at = 0, now; at < count; at += now) {
        now = count - at < CHANNEL_STATE_BYTES_MAX ? count - at : CHANNEL_STATE_BYTES_MAX;
        if (!guest_put_record(guest, RECORD_STATE, (const uint8_t *)bytes + at, now)) return false;
    }
    return true;
}

bool guest_end_state(struct guest *guest)
{
    return guest_put_record(guest, RECORD_STATE_END, NULL, 0) && guest_work(guest);
}

bool guest_put_entry(struct guest *guest, const uint8_t *entry, const struct entry_header *header,
                     const struct skipped_command *skips, size_t skip_count)
{
    while (guest->pid != 0 && !channel_put_entry(&guest->channel, entry, header, skips, skip_count))
        guest_step(guest, GUEST_WORK);
    return guest->pid != 0;
}

bool guest_freeze(struct guest *guest)
{
    guest->channel.board->snapshot_wanted = STATE_FOR_SUCCESSOR;
    return guest_work(guest);
}

bool guest_write(struct guest *guest, struct guest *successor)
{
    guest->successor = successor;
    return guest_finish(guest, GUEST_WRITE);
}

/* --- starting --- */

static void guest_prepare(struct guest *guest, struct runner_setup setup)
{
    setup.replies_bytes = setup.queries_bytes = GUEST_QUEUE_BYTES;
    channel_prepare((uint8_t *)guest->page + GUEST_PAGE_BYTES, &setup);
    guest->channel = channel_at((uint8_t *)guest->page + GUEST_PAGE_BYTES, &setup);
    guest->channel.board->state_ready = true;
    guest->channel.board->answer_from = setup.keeps_events ? 1 : UINT64_MAX;
    guest->status = (struct runner_status){.started = false};
}

bool guest_open(struct guest *guest, struct runner_setup setup)
{
    if (guest->pid == 0 || (guest->status.started && !guest_run(guest, GUEST_CLOSE))) return false;
    guest_prepare(guest, setup);
    return true;
}

_Noreturn static void guest_execute(int socket, int memory, bool is_heard, bool is_dirty)
{
    char number[16];
    snprintf(number, sizeof number, "%d", dup(memory)); /* the copy survives the exec */
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    (void)dup2(socket, STDIN_FILENO);
    if (!is_heard) (void)dup2(open("/dev/null", O_WRONLY | O_CLOEXEC), STDERR_FILENO);
    (void)dup2(STDERR_FILENO, STDOUT_FILENO);
    /* malloc() and free() fill their entries, except those that pass through the thread's cache. */
    if (is_dirty) (void)setenv("GLIBC_TUNABLES", "glibc.malloc.perturb=165:glibc.malloc.tcache_count=0", 1);
    (void)execl("/proc/self/exe", "lockstep", GUEST_PROCESS_FLAG, number, (char *)NULL);
    _exit(127);
}

bool guest_load(struct guest *guest, const struct subject *subject, struct guest_setup setup)
{
    const struct runner_setup sizes = {.replies_bytes = GUEST_QUEUE_BYTES, .queries_bytes = GUEST_QUEUE_BYTES};
    size_t file_at = GUEST_PAGE_BYTES + channel_bytes(&sizes), bytes = file_at + subject->file.count;
    int ends[2] = {-1, -1}, memory = memfd_create("lockstep-guest", MFD_CLOEXEC);
    struct guest_page *page = MAP_FAILED;
    guest_stop(guest);
    if (memory >= 0 && ftruncate(memory, (off_t)bytes) == 0)
        page = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, memory, 0);
    pid_t pid = page != MAP_FAILED && socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) == 0 ? fork() : -1;
    if (pid == 0) guest_execute(ends[1], memory, subject->is_heard, setup.dirt_seed != 0);
    if (pid < 0) { /* not the machine's failure, so no caller may report it as such */
        fprintf(stderr, "lockstep: no process can be started: %s" TEXT_ADVICE_BREAK "raise the limits of this user\n",
                strerror(errno));
        exit(EXIT_FAILED);
    }
    (void)close(ends[1]);
    (void)close(memory);
    *guest = (struct guest){.subject = subject, .pid = pid, .socket = ends[0], .page = page, .memory_bytes = bytes};
    *page = (struct guest_page){.setup = setup, .file_at = file_at, .file_bytes = subject->file.count};
    memcpy(page->path, subject->path, sizeof page->path);
    memcpy((uint8_t *)page + file_at, subject->file.bytes, subject->file.count);
    guest_prepare(guest, sizes);
    return guest_run(guest, GUEST_LOAD);
}

/* --- a log that the kit makes up --- */

static struct runner_setup guest_test_setup(void)
{
    return (struct runner_setup){.sessions = {1, 1, SESSIONS_REPLIES_BYTES_MIN, 1},
                                 .constants = {LOCKSTEP_QUOTA_BYTES_DEFAULT, "the same in every test"},
                                 .keeps_events = true};
}

/* A payload has no final 0. The bytes after a call's last payload show a machine that expects one. */
static void guest_mark_end(const struct guest *guest, uint8_t *at)
{
    memcpy(at, guest->page->setup.dirt_seed != 0 ? "7" : "\0", GUEST_TAIL_BYTES);
}

/* Put the open entry into the inbox, even without a command. The runner does not check the padding. */
static bool guest_seal_entry(struct guest *guest)
{
    struct entry_header *header = &guest->header;
    if (header->count == 0 && header->flags == 0)
        *header = (struct entry_header){.time_ns = guest->base.time_ns, .first_position = guest->base.next_position};
    size_t count = buffer_count(&guest->entry);
    uint8_t *place = NULL;
    header->type = ENTRY_COMMANDS;
    header->bytes = (uint32_t)(ENTRY_HEADER_BYTES + ((count + 7) & ~(size_t)7));
    header->index = guest->base.index + 1;
    header->term = 1;
    while (guest->pid != 0 && (place = mailbox_claim(&guest->channel.inbox, header->bytes + GUEST_TAIL_BYTES)) == NULL)
        guest_step(guest, GUEST_WORK);
    if (place == NULL) return false;
    if (count > 0) memcpy(place + ENTRY_HEADER_BYTES, buffer_bytes(&guest->entry), count);
    guest_mark_end(guest, place + ENTRY_HEADER_BYTES + count);
    entry_seal(place, header);
    mailbox_publish(&guest->channel.inbox, RECORD_ENTRY, header->bytes + GUEST_TAIL_BYTES);
    guest->base = entry_base_after(header);
    header->count = header->flags = 0;
    buffer_clear(&guest->entry);
    return true;
}

bool guest_add_command(struct guest *guest, int32_t kind, uint64_t entity, const char *client, struct guest_stamp stamp,
                       struct word payload)
{
    const struct command_header command = {.bytes = (uint32_t)payload.bytes,
                                           .kind = (uint16_t)kind,
                                           .client_bytes = (uint16_t)(client[0] != 0 ? strlen(client) + 1 : 0),
                                           .entity = entity};
    size_t bytes = ENTRY_HEADER_BYTES + command_bytes(payload.bytes + command.client_bytes);
    if (bytes > ENTRY_BYTES_MAX) return guest_fail(guest, "the command is too long for a log entry");
    struct entry_header *header = &guest->header;
    bool fits = stamp.time_ns == header->time_ns && stamp.position == header->first_position + header->count &&
                buffer_count(&guest->entry) + bytes <= ENTRY_BYTES_MAX;
    if (header->count > 0 && !fits && !guest_seal_entry(guest)) return false;
    if (header->count == 0 && stamp.resumed_ns > guest->base.time_ns) { /* an outage has ended since the last entry */
        *header = (struct entry_header){
            .flags = ENTRY_RESUMES, .time_ns = stamp.resumed_ns, .first_position = guest->base.next_position};
        if (!guest_seal_entry(guest)) return false;
    }
    if (header->count == 0) *header = (struct entry_header){.time_ns = stamp.time_ns, .first_position = stamp.position};
    kit_append(&guest->entry, (struct word){"\0\0\0\0\0\0\0", -buffer_count(&guest->entry) % 8});
    kit_append(&guest->entry, BYTES_OF(command));
    kit_append(&guest->entry, payload);
    kit_append(&guest->entry, (struct word){client, command.client_bytes});
    header->count++;
    return true;
}

bool guest_apply(struct guest *guest)
{
    return guest_seal_entry(guest) && guest_work(guest);
}

/* The empty entry after the query makes the runner call hash() again (H3). */
bool guest_query_as(struct guest *guest, const char *client, struct word query)
{
    size_t bytes = sizeof(struct query_record) + query.bytes;
    if (bytes > ENTRY_BYTES_MAX) return guest_fail(guest, "the query is too long");
    if (guest->pid == 0) return false;
    uint8_t *place = mailbox_claim(&guest->channel.queries, bytes + GUEST_TAIL_BYTES);
    if (place == NULL) return guest_fail(guest, fault_text((struct machine_fault){.cause = CAUSE_GARBAGE}).text);
    memset(place, 0, sizeof(struct query_record));
    strcpy((char *)place + offsetof(struct query_record, client), client);
    if (query.bytes > 0) memcpy(place + sizeof(struct query_record), query.text, query.bytes);
    guest_mark_end(guest, place + bytes);
    mailbox_publish(&guest->channel.queries, RECORD_QUERY, bytes);
    return guest_run(guest, GUEST_WORK) && guest_apply(guest);
}

bool guest_query(struct guest *guest, struct word query)
{
    return guest_query_as(guest, "", query);
}

bool guest_list(struct guest *guest, const char *query, const char *fields, struct buffer *to)
{
    uint64_t from = 0;
    do {
        char text[256];
        snprintf(text, sizeof text, "%s {%s\"from\":%" PRIu64 "}", query, fields, from);
        if (!guest_query(guest, word_of(text))) return false;
        from = 0;
        for (struct word rest = parcel_first(guest->answer).head, line; entity_text_next_line(&rest, &line);)
            if (rest.bytes > 0 || !entity_text_read_number(line, "next", &from))
                kit_print(to, "%.*s\n", WORD_WHOLE(line));
    } while (from != 0);
    return true;
}

uint64_t guest_usage(struct guest *guest, const char *name)
{
    uint64_t number;
    return guest_query(guest, word_of(".usage")) &&
                   entity_text_read_number(parcel_first(guest->answer).head, name, &number)
               ? number
               : 0;
}

/* The log begins with an empty entry, because a snapshot needs an entry. */
bool guest_start(struct guest *guest, const struct subject *subject, struct guest_setup setup)
{
    if (!guest_load(guest, subject, setup)) return false;
    guest->base.next_position = 1;
    return guest_open(guest, guest_test_setup()) && guest_apply(guest);
}

bool guest_restore(struct guest *guest, const struct subject *writer, struct word snapshot)
{
    static struct runner_configuration none;
    struct runner_setup setup = guest_test_setup();
    setup.restores = true;
    setup.converts = writer != guest->subject;
    memcpy(setup.written_by, writer->facts.version, sizeof setup.written_by);
    (void)runner_snapshot_peek((const uint8_t *)snapshot.text, snapshot.bytes, writer->facts.name, &guest->base, &none);
    return guest_open(guest, setup) && guest_put_state(guest, snapshot.text, snapshot.bytes) && guest_end_state(guest);
}

/* --- the subject --- */

static bool subject_read(struct subject *subject, const char *name, char *why, size_t why_capacity)
{
    snprintf(subject->path, sizeof subject->path, "%s", name);
    bool is_shipped = strpbrk(name, "./") == NULL;
    return (!is_shipped || plugin_find(name, ".", subject->path, sizeof subject->path, why, why_capacity) == 0) &&
           plugin_read(subject->path, &subject->file, why, why_capacity) == 0;
}

int subject_open(struct subject *subject, const struct cli *cli, const char *name)
{
    const size_t facts_bytes = sizeof subject->facts;
    const char *ending = strrchr(name, '.');
    struct guest guest = {0};
    int rc = EXIT_OK;
    *subject = (struct subject){.call_timeout_ns = CALL_TIMEOUT_NS_DEFAULT};
    if (ending != NULL && strcmp(ending, ".c") == 0)
        return cli_fail(cli, EXIT_USAGE, name, "'lockstep machine build' makes the .so file", "this is source text");
    if (subject_read(subject, name, guest.failure, sizeof guest.failure) &&
        guest_load(&guest, subject, (struct guest_setup){0}) && guest_finish(&guest, GUEST_DESCRIBE) &&
        guest.answer.bytes >= facts_bytes) {
        memcpy(&subject->facts, guest.answer.text, facts_bytes);
        kit_append(&subject->rules, (struct word){guest.answer.text + facts_bytes, guest.answer.bytes - facts_bytes});
    } else {
        rc = cli_fail(cli, EXIT_USAGE, cli->command->name, "", "%s", guest.failure);
    }
    guest_stop(&guest);
    return rc;
}

void subject_close(struct subject *subject)
{
    free(subject->file.bytes);
    buffer_close(&subject->rules);
}
