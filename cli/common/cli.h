/* SPDX-License-Identifier: Apache-2.0 */
/* cli.h - the command table, argument parsing, exit codes and error reporting that all commands share.
 * Each command is a `const struct command` listed in CLI_COMMANDS. Help, argument validation and spelling
 * suggestions are generated from that table.
 * Thread: main. */
#ifndef LOCKSTEP_CLI_COMMON_CLI_H
#define LOCKSTEP_CLI_COMMON_CLI_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/socket.h>

#include "base/buffer.h"
#include "cli/extensions.h"
#include "lockstep/client.h"

enum {
    EXIT_OK = 0,
    EXIT_FAILED = 1,
    EXIT_USAGE = 2,       /* the command line or the configuration is wrong; nothing was tried */
    EXIT_NOT_READY = 3,   /* a node responds, but has no leader or capacity, or is starting or stopping */
    EXIT_UNREACHABLE = 4, /* no endpoint answers */
    EXIT_REFUSED = 5,     /* rejected by the state machine, or not allowed in the cluster's state */
    EXIT_UNKNOWN = 6,     /* the command may have been applied or not */
    EXIT_DIVERGED = 7,    /* corrupt data, or diverged replicas */
};

enum { CLI_COMMANDS_MAX = 96, CLI_FLAGS_MAX = 16, CLI_OVERRIDES_MAX = 64 };
enum { CLI_REPLY_TIMEOUT_MS = 600000 }; /* for a deferred reply, without --timeout */

struct cli_flag {
    const char *name;  /* without the dashes; NULL ends a list of flags */
    const char *value; /* the value's name in help, which ends in "..." for a list; NULL = the flag takes no value */
    const char *text;  /* NULL = the flag needs a missing extension: help omits it, and the parser rejects it */
};

/* A setting of the configuration file, given on the command line as --TABLE.KEY VALUE. */
struct cli_override {
    const char *key, *value;
};

struct cli {
    const struct command *command;
    const char *program;               /* argv[0], quoted for lines that the user may copy */
    const char *line, *line_end;       /* with shows_how_to_confirm: the quoted arguments, up to and from any -- */
    bool json;                         /* -o json */
    bool terminal;                     /* standard output is a terminal */
    const char *to;                    /* NULL = not given */
    uint32_t shard;                    /* --shard, whose endpoints are in `to` when the command runs; 0 = not given */
    bool is_redirected;                /* cli_redirect() has replaced `to` */
    uint64_t redirected_id;            /* the cluster id that it was given */
    uint32_t timeout_ms;               /* 0 = not given */
    const char *key;                   /* --idempotency-key, once cli_key() has read it; NULL = not given */
    bool no_session;                   /* the client opens no session and never repeats a command */
    const char *values[CLI_FLAGS_MAX]; /* in the order of command->flags; "" = a flag without a value was given */
    const char *const *words;          /* the arguments that are not flags */
    int word_count;
    struct cli_override overrides[CLI_OVERRIDES_MAX];
    int override_count;
};

/* The tasks by which help groups the commands, in the order of help. The titles are in cli/help/help.c. */
enum help_group {
    HELP_GROUP_COMMON = 1, /* 0 would be a command that names no group */
    HELP_GROUP_DEVELOP,
    HELP_GROUP_DATA,
    HELP_GROUP_SETUP,
    HELP_GROUP_UPGRADE,
    HELP_GROUP_MEMBERS,
    HELP_GROUP_BACKUP,
    HELP_GROUP_TROUBLESHOOT,
    HELP_GROUP_OTHER,
    HELP_GROUP_ENTITIES, /* this group and the later ones are those of extensions */
    HELP_GROUP_SQL,
    HELP_GROUP_ETCD,
    HELP_GROUP_END,
};

/* The core's commands for entities. Without that extension they still serve a plugin that was built with it. */
#define HELP_GROUP_ENTITY_CLIENT WITH_ENTITIES(HELP_GROUP_ENTITIES, HELP_GROUP_OTHER)

struct command {
    const char *name;      /* one or two words */
    enum help_group group; /* required */
    const char *words;     /* the arguments, as help shows them: "OLD [NEW]", "COMMAND..."; NULL = takes none */
    bool
        shows_how_to_confirm; /* it may be urgent, so cli_confirm() prints the whole command, with the cluster's name */
    int words_max;            /* 0 = as `words` says */
    const char *text;         /* one line for help, at most 60 characters */
    const char *details;      /* NULL, or paragraphs for `help NAME` (prose.h), ending in a newline */
    bool talks;               /* takes --to, --timeout and cli_tls_flags */
    bool reads_from;          /* with `talks`: the members are named by --from, and not by --to */
    bool takes_shard;         /* with `talks`: takes --shard */
    bool is_helper;           /* other programs run the command, so lists for display leave it out */
    bool overrides;           /* takes --TABLE.KEY VALUE */
    const char *timeout;      /* the default of --timeout, for help; NULL = 10s */
    const struct cli_flag *flags; /* NULL = none */
    int variant;                  /* tells apart the commands that share a `run` */
    int (*run)(struct cli *cli);  /* returns the exit code */

    /* The tail of `flags` that applies only to entities, and that help shows apart. NULL = none. */
    const struct cli_flag *entity_flags;

    /* With -o json, this replaces both forms of an error: the text and the Error message. NULL = print those. */
    void (*fail_json)(const char *what, const char *why, const char *advice);
};

/* All commands, in their order within a group of help. Each is a `const struct command` in a directory of cli/, or of an extension.
 * meson generates cli/extensions.h, with EXTENSION_COMMANDS, and a macro such as WITH_SQL(present, absent) for each
 * extension. That macro selects one of two help texts, so that help offers only what this binary has. */
#define CLI_COMMANDS(X)                                                                                                \
    X(command_local)                                                                                                   \
    X(command_explain)                                                                                                 \
    X(command_status)                                                                                                  \
    X(command_call)                                                                                                    \
    X(command_propose)                                                                                                 \
    X(command_query)                                                                                                   \
    X(command_ask)                                                                                                     \
    X(command_show)                                                                                                    \
    X(command_list)                                                                                                    \
    X(command_jobs)                                                                                                    \
    X(command_dead_letters)                                                                                            \
    X(command_work)                                                                                                    \
    X(command_state_list)                                                                                              \
    X(command_state_quota)                                                                                             \
    X(command_state_limits)                                                                                            \
    X(command_watch)                                                                                                   \
    X(command_tail)                                                                                                    \
    X(command_machine_new)                                                                                             \
    X(command_machine_build)                                                                                           \
    X(command_machine_run)                                                                                             \
    X(command_machine_check)                                                                                           \
    X(command_machine_test)                                                                                            \
    X(command_machine_replay)                                                                                          \
    X(command_machine_upgrade)                                                                                         \
    X(command_machine_store)                                                                                           \
    X(command_machine_calls)                                                                                           \
    X(command_machine_versions)                                                                                        \
    X(command_machine_skip)                                                                                            \
    X(command_leader_transfer)                                                                                         \
    X(command_time_rewind)                                                                                             \
    X(command_member_list)                                                                                             \
    X(command_member_add)                                                                                              \
    X(command_member_promote)                                                                                          \
    X(command_member_remove)                                                                                           \
    X(command_member_replace)                                                                                          \
    X(command_member_move)                                                                                             \
    X(command_member_set_priority)                                                                                     \
    X(command_member_snapshot)                                                                                         \
    X(command_serve)                                                                                                   \
    X(command_config_check)                                                                                            \
    X(command_cluster_init)                                                                                            \
    X(command_cluster_key_retention)                                                                                   \
    X(command_cluster_finalize_upgrade)                                                                                \
    X(command_cert_ca)                                                                                                 \
    X(command_cert_node)                                                                                               \
    X(command_cert_client)                                                                                             \
    X(command_cert_revoke)                                                                                             \
    X(command_cert_show)                                                                                               \
    X(command_support_bundle)                                                                                          \
    X(command_inspect)                                                                                                 \
    X(command_backup_create)                                                                                           \
    X(command_backup_follow)                                                                                           \
    X(command_backup_verify)                                                                                           \
    X(command_backup_restore)                                                                                          \
    X(command_recover)                                                                                                 \
    X(command_bench)                                                                                                   \
    EXTENSION_COMMANDS(X)                                                                                              \
    X(command_help)                                                                                                    \
    X(command_complete)                                                                                                \
    X(command_version)

#define COMMAND(name) extern const struct command name;
CLI_COMMANDS(COMMAND)
#undef COMMAND
/* The same list, ended by NULL. */
extern const struct command *const cli_commands[];

/* --- errors --- */

/* Print `lockstep: what: why` to standard error, with the advice indented on a second line. If `advice` is NULL or
 * empty, the part of `why` after its first "; " is used as the advice. */
void cli_complain(const char *what, const char *why, const char *advice);
/* Like cli_complain(), but with -o json also print an Error message to standard output. Returns `code`. */
int cli_fail(const struct cli *cli, int code, const char *what, const char *advice, const char *why, ...)
    __attribute__((format(printf, 5, 6)));
/* Like cli_fail(), for a failed client operation. Chooses the advice, and returns the exit code. */
int cli_fail_result(const struct cli *cli, const char *what, const struct lockstep_result *result);
/* The exit code for an error, by the table in errors.h, and for the whole result of an operation. */
int cli_error_exit(int error);
int cli_exit_of(const struct lockstep_result *result);
/* The same for a command that may have the user's key. With a dated key, a permanent error gives EXIT_FAILED, which
 * neither invites a retry nor says that nothing was applied. */
int cli_exit_of_command(const struct cli *cli, const struct lockstep_result *result);
/* Print a reply that carries a nonzero state machine code. Returns the exit code. */
int cli_fail_code(const char *what, const struct lockstep_result *result);
/* The error's stable name for scripts: "EUNKNOWN" for LOCKSTEP_EUNKNOWN. */
const char *cli_error_name(int error);

/* --- arguments --- */

/* "--NAME", for an error. Valid until the next call. */
const char *cli_flag_name(const struct cli *cli, int flag);

/* Read the value of a flag as a number, size or duration. *ret stays unchanged if the flag was not given.
 * Returns EXIT_OK, or EXIT_USAGE after printing the error. */
int cli_number(const struct cli *cli, int flag, uint64_t min, uint64_t max, uint64_t *ret);
int cli_id(const struct cli *cli, int flag, uint64_t *ret); /* 16 hexadecimal digits */
int cli_key(struct cli *cli, int flag, const char **ret);   /* an idempotency key */
#define CLI_KEY_HELP "deduplicate retries: a command with the same key is applied once and returns the original reply"
int cli_bytes(const struct cli *cli, int flag, uint64_t min, uint64_t max, uint64_t *ret);
int cli_duration(const struct cli *cli, int flag, uint64_t min_ns, uint64_t max_ns, uint64_t *ret_ns);

/* Make a command or query from the arguments. A single argument is taken unchanged. Several are joined by spaces,
 * and each that is empty or contains a blank or a quote is quoted: the state machine sees the same words as the shell.
 * The text is added to `to`. */
void cli_join_words(const struct cli *cli, struct buffer *to);

/* For a command that uses a default in place of its input: reject a file on standard input, which it would ignore. A
 * loop such as `while read` has already read from its file, so that is accepted, and so are pipes and terminals.
 * Returns EXIT_OK, or EXIT_USAGE after printing the error. Reads nothing. */
int cli_reject_ignored_file(const struct cli *cli, const char *advice);

/* Let the user confirm a risky step with the cluster's name: as the value of this flag, or typed at a terminal.
 * Returns EXIT_OK, or EXIT_REFUSED after printing the error. */
int cli_confirm(const struct cli *cli, int flag, const char *cluster);

/* Print help for a command (NULL: for all commands) to standard output. */
void cli_help(const struct cli *cli, const struct command *command);
/* Print a line for each command whose name begins with this word, such as "member". Returns false if there is none. */
bool cli_help_noun(const struct cli *cli, const char *word);

/* --- talking to a cluster --- */

/* Each of these flags sets an environment variable, so that it applies to every client in this process. */
enum { CLI_TLS_FLAGS = 5, CLI_TLS_LOCAL_FILES = 3 };
extern const struct cli_tls_flag {
    const char *name, *variable;
    const char *local_file; /* in the directory tls of a cluster that this program makes; NULL = none */
} cli_tls_flags[CLI_TLS_FLAGS];

/* Write why a client or a tail could not be opened. Returns the exit code. */
int cli_fail_open(const struct cli *cli, int error, const char *why);
/* Return whether waiting is pointless, because no endpoint is usable or a permission is missing. */
bool cli_error_is_permanent(int error);
/* Open a client with default options, which include $LOCKSTEP_CLUSTER_ID. A `deadline_ms` of 0 selects the library's
 * default. */
int cli_open_client(const char *endpoints, uint32_t deadline_ms, struct lockstep_client **ret, char *why,
                    size_t why_capacity);
/* Address another shard or cluster instead of the one in --to. $LOCKSTEP_CLUSTER_ID names the latter, so if it is set,
 * `cluster_id` is required in its place; 0 = the id is not known. */
void cli_redirect(struct cli *cli, const char *endpoints, uint64_t cluster_id);
/* Like cli_open_client(), for members of the cluster or shard that `cli` addresses. */
int cli_open_members(const struct cli *cli, const char *endpoints, uint32_t deadline_ms, struct lockstep_client **ret,
                     char *why, size_t why_capacity);
/* Open a client for the endpoints in --to. Returns EXIT_OK, or the exit code after printing the error. */
int cli_connect(const struct cli *cli, struct lockstep_client **ret);
/* Poll the client until all operations complete. If that takes over 900 ms, print the reason once to standard error,
 * unless `cli` is NULL. */
void cli_wait(const struct cli *cli, struct lockstep_client *client);

/* Test whether a node could bind this address. The probe does not listen, so it cannot block a starting node.
 * Returns 0 or an errno value. */
int cli_try_bind(const struct sockaddr *address, socklen_t bytes);

/* Block SIGINT, SIGTERM, SIGHUP and SIGCHLD. Returns a nonblocking signalfd for them, or -1. While one of the first
 * three is pending, the clients that are opened afterwards stop waiting for a cluster that does not answer. */
int cli_signals_open(void);
/* Whether SIGINT, SIGTERM or SIGHUP is pending, after cli_signals_open() has blocked them. */
bool cli_interrupted(void);

/* Monotonic time. */
uint64_t cli_now_ns(void);
/* The time since 1970, to compare with log time. */
uint64_t cli_wall_ns(void);

#endif
