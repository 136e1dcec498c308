/* SPDX-License-Identifier: Apache-2.0 */
/* script_runner.h - runs the lines of a script in a child process. The script runner acts as leader, clock and worker:
 * a line becomes commands, ticks or a query, and each of those becomes an interaction in the history: the input and the
 * machine's result.
 * Thread: main. */
#ifndef LOCKSTEP_KIT_TESTING_SCRIPT_RUNNER_H
#define LOCKSTEP_KIT_TESTING_SCRIPT_RUNNER_H

#include "base/text_reader.h"
#include "kit/harness/child_process.h"

#define LINE_BLANKS " \t"

#define LINES_HELP_COMMON                                                                                              \
    "  COMMAND            as with 'lockstep propose'\n"                                                                \
    "  ? QUERY            as with 'lockstep query'\n"                                                                  \
    "  + 15m              let this time pass; each timer fires at its moment\n"                                        \
    "  ++ 15m             jump over this time, as in an outage; timers fire late\n"                                    \
    "  @NAME LINE         a command or a query of this client, or PROXY/CALLER\n"                                      \
    "  ! COMMAND          as an operator, such as: ! .limits quota=BYTES\n"                                            \
    "  % 01 ff            bytes in hexadecimal, as a command or after ?\n"                                             \
    "  = TEXT             the line before must print TEXT, in which ... is any text\n"                                 \
    "  # a comment\n"
#define LINES_HELP_MANAGED                                                                                             \
    "For a managed state machine:\n"                                                                                   \
    "  ? .rows TABLE[/ID] show the rows of a table\n"                                                                  \
    "  ? .list [PREFIX]   show the keys and values in the map\n"                                                       \
    "  ? .timers [PREFIX] show the timers; also .jobs QUEUE, .dead-letters and .usage\n"                               \
    "  .work QUEUE BYTES  answer the oldest job, as a worker\n"                                                        \
    "  .fail QUEUE WHY    let an attempt of the oldest job fail\n"
#define LINES_HELP_SERVICE                                                                                             \
    "For a state machine with its own service:\n"                                                                      \
    "  METHOD {JSON}      a command, a query, or the first step of a stream\n"                                         \
    "  METHOD % 08 01     the same with any bytes as the request\n"
#define LINES_HELP_ENTITIES                                                                                            \
    "For entities:\n"                                                                                                  \
    "  ADDRESS MESSAGE NAME=VALUE...\n"                                                                                \
    "  ? ADDRESS          also .list .dead-letters .jobs QUEUE .usage\n"                                               \
    "  ? ADDRESS QUERY NAME=VALUE...\n"                                                                                \
    "  .work QUEUE REPLY  answer the oldest job with MESSAGE NAME=VALUE...\n"
#define LINES_HELP LINES_HELP_COMMON LINES_HELP_MANAGED LINES_HELP_SERVICE LINES_HELP_ENTITIES

#define SCRIPT_START_NS LOCKSTEP_SECONDS(CHILD_BOOTSTRAP_S)
enum { INTERACTION_QUERY = -1 };

struct interaction {
    int32_t kind;         /* enum lockstep_kind, or INTERACTION_QUERY */
    enum pb_kind request; /* of a command or a query: what the payload is */
    char client[COMMAND_CLIENT_BYTES_MAX];
    struct child_stamp stamp;
    size_t deferred_by; /* of the query for a deferred reply: the place of its command in the history, plus 1; else 0 */
    struct buffer line; /* the request of a method in the notation; empty for the kit's own requests */
    struct buffer payload, result;
    struct child_state state;
    bool is_hidden; /* a tick that only gives the following query its time */
};

struct script_runner {
    const struct machine_under_test *machine;
    struct child_process child;
    struct buffer history; /* of struct interaction; a call that failed has no interaction */
    size_t changes_end;    /* the place in the history after the last command or tick; only queries follow */
    struct child_stamp now;
    char client[COMMAND_CLIENT_BYTES_MAX]; /* of the line that is being run */
    uint64_t tick_ns;                      /* of the last tick */
    uint32_t ticks_left;                   /* at 0, `+` jumps like `++`: a short period must not make a line endless */
    char broken[2 * WHY_BYTES];            /* the sentence about the first broken invariant; "" = none was broken */
    bool has_tick_failed;
    bool leaves_waiting; /* false: after each line, ticks deliver the waiting messages, as in a quiet cluster */

    /* For the replay of a real log: bring a new process to the same position. NULL = start with an empty state. */
    bool (*restart)(struct script_runner *runner);
    bool has_cycle; /* a command or a timer has caused too many messages */
};
#define HISTORY(runner)       ITEMS(struct interaction, (runner).history)
#define HISTORY_COUNT(runner) ITEM_COUNT(struct interaction, (runner).history)

/* These return false if the state machine has failed; runner->child.failure says how. */
bool script_runner_open(struct script_runner *runner, const struct machine_under_test *machine);

/* For `machine test`: a cycle of messages ends sooner than in a cluster. */
bool script_runner_open_test(struct script_runner *runner, const struct machine_under_test *machine,
                             bool checks_invariant);

/* A line that does not pass line_check() does nothing. */
bool script_runner_run_line(struct script_runner *runner, const char *line);

/* Send the encoded request of a method that is a command. */
bool script_runner_operate(struct script_runner *runner, enum pb_kind kind, struct slice request);

/* Start again after a failure, and apply the history. So the failed command is skipped, as in a cluster (X5). */
bool script_runner_restart(struct script_runner *runner);

/* Empty the history. */
void script_runner_forget(struct script_runner *runner);
void script_runner_close(struct script_runner *runner);

/* Whether messages of entities wait for a tick that is due. */
bool script_runner_has_waiting(struct script_runner *runner);

/* Returns the next line without the blanks around it, "" for a comment, and NULL at the end or after a failure of the
 * reader. */
const char *line_read(struct text_reader *reader);

/* Take the text before the first blank, and skip the blanks after it. */
struct slice line_take_word(const char **text);

/* Whether the line is `= TEXT`. Only expectations.h takes such a line. */
bool line_is_expectation(const char *line);

/* Whether a line is valid for this state machine. Returns false after writing `why`. */
bool line_check(const struct machine_under_test *machine, const char *line, char why[WHY_BYTES]);

/* Make the interaction for a query, whose line needs no question mark. Close the interaction in any case. */
bool line_read_query(const struct machine_under_test *machine, const char *line, struct interaction *ret,
                     char why[WHY_BYTES]);

/* If the line is a call with a request, replace the line by a call with at most `kept` bytes of that request, and
 * return true. */
bool line_truncate_call(const struct machine_under_test *machine, struct buffer *line, uint64_t kept);

/* Give a child process a single query, or a batch: the commands among these interactions. */
bool interactions_send(struct child_process *child, const struct interaction *first, size_t count);
void interaction_close(struct interaction *interaction);

/* The code, the reply as head, and the events as body. */
struct kit_message interaction_result(const struct interaction *interaction);

/* A result of this interaction for display: the reply of a method and the events of entities are in the notation.
 * `to` keeps the bytes. */
struct kit_message interaction_show(const struct machine_under_test *machine, const struct interaction *interaction,
                                    struct kit_message result, struct buffer *to);

/* Whether the interaction's reply is deferred. */
bool interaction_is_pending(const struct interaction *interaction);

static inline bool interaction_is_rejected(const struct interaction *interaction)
{
    return interaction_result(interaction).number != 0 && !interaction_is_pending(interaction);
}

/* The number in the name of an event that announces a deferred reply; 0 = it is another event. */
uint64_t event_reply_number(struct kit_message event);

/* false = the event is not a dead letter. */
bool event_read_dead_letter(struct kit_message event, struct pb_dead_letter *ret);

/* A handler of this type has had a fault in the interaction. Add a sentence with the reason to the text. */
void interaction_explain_fault(const struct interaction *interaction, const char *type, char *text, size_t capacity);

/* Find a dead letter that has ended a cycle. */
bool interaction_find_cycle(const struct interaction *interaction, struct pb_dead_letter *ret);

#endif
