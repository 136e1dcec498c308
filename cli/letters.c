/* SPDX-License-Identifier: Apache-2.0 */
/* letters.c - `lockstep letters`: prints the dead letters, sends them again, or drops them. */
#include <inttypes.h>

#include "base/buffer.h"
#include "cli/entity_client.h"

enum { AGAIN, DROP, CONFIRM };
static const struct cli_flag flags[] = {
    [AGAIN] = {"again", "ID|all", "send this dead letter again, or all; a letter stays if it fails again"},
    [DROP] = {"drop", "ID|all", "delete this dead letter, or all"},
    [CONFIRM] = {"confirm", "CLUSTER", "the cluster's name, to drop all without a question"},
    {NULL, NULL, NULL},
};

static bool letters_print_line(struct entity_list *list, struct word line)
{
    struct letter_line letter;
    if (!letter_line_read(line, &letter)) return false;
    if (list->entities->cli->json) {
        struct json json = json_to(stdout);
        json_object(&json, NULL);
        letter_line_json(&json, &letter);
        json_end(&json);
    } else {
        letter_line_print(stdout, &letter);
        putchar('\n');
    }
    return true;
}

static int letters_print(struct entity_client *entities, void *context)
{
    struct entity_list list = {.entities = entities, .query = ".letters", .visit = letters_print_line};
    (void)context;
    int rc = entity_list_read(&list);
    if (rc == EXIT_OK && list.count == 0 && !entities->cli->json) fputs("no dead letters\n", stderr);
    return rc;
}

/* --- all dead letters --- */

struct noted_letter {
    char id[24];
    uint64_t count;
    bool is_timer; /* one `.again` settles all copies */
};

/* The dead letters at the beginning. Later letters are left alone, so the work ends even if it causes new letters. */
struct noted_letters {
    struct buffer letters;   /* of struct noted_letter */
    uint64_t count, settled; /* copies */
    bool is_full;
};

static bool letters_note_line(struct entity_list *list, struct word line)
{
    struct noted_letters *noted = list->context;
    struct letter_line letter;
    if (!letter_line_read(line, &letter)) return false;
    struct noted_letter note = {.count = letter.count, .is_timer = word_is(letter.kind, "timer")};
    snprintf(note.id, sizeof note.id, "%.*s", WORD_WHOLE(letter.id));
    noted->is_full |= !buffer_append(&noted->letters, &note, sizeof note);
    noted->count += letter.count;
    return true;
}

/* A letter that fails again is passed over, also if it breaks the machine. Returns the exit code of any other error. */
static int letters_settle_noted(struct entity_client *entities, int flag, const struct noted_letter *note,
                                uint64_t *settled)
{
    const uint64_t step = flag == DROP || note->is_timer ? note->count : 1;
    for (uint64_t done = 0; done < note->count; done += step) {
        int rc = flag == DROP
                     ? entity_call(entities, ENTITY_COMMAND, NULL, ".drop %s {\"count\":%" PRIu64 "}", note->id, step)
                     : entity_call(entities, ENTITY_COMMAND, NULL, ".again %s", note->id);
        int error = entities->result.error;
        if (error != 0 && error != LOCKSTEP_ESKIPPED && error != LOCKSTEP_EBARRED)
            return cli_fail_result(entities->cli, "letters", &entities->result);
        if (rc != EXIT_OK) {
            const struct word why = error != 0 ? word_of(entities->result.text) : entities->reply;
            fprintf(stderr, "lockstep: letter %s: ", note->id);
            show_reply(stderr, true, (const uint8_t *)why.text, why.bytes);
            fputc('\n', stderr);
            break;
        }
        *settled += step;
    }
    return EXIT_OK;
}

static void letters_print_settled(const struct cli *cli, int flag, const struct noted_letters *noted)
{
    const char *outcome = flag == AGAIN ? "handled" : "dropped";
    if (cli->json) {
        struct json json = json_to(stdout);
        json_object(&json, NULL);
        json_text(&json, "outcome", outcome);
        json_number(&json, "count", noted->settled);
        json_number(&json, "left", noted->count - noted->settled);
        json_end(&json);
    } else {
        printf("dead letters %s: %s of %s\n", outcome, show_count(noted->settled), show_count(noted->count));
    }
}

static int letters_settle_all(struct entity_client *entities, void *context)
{
    const struct cli *cli = entities->cli;
    int flag = cli->values[AGAIN] != NULL ? AGAIN : DROP;
    struct noted_letters noted = {.count = 0};
    struct entity_list list = {
        .entities = entities, .query = ".letters", .visit = letters_note_line, .context = &noted};
    (void)context;
    buffer_open(&noted.letters, SIZE_MAX / 4);
    int rc = entity_list_read(&list);
    if (rc == EXIT_OK && noted.is_full) rc = cli_fail(cli, EXIT_FAILED, "letters", "", "out of memory");
    if (rc == EXIT_OK && flag == DROP && noted.count > 0)
        rc = entity_confirm_drop(entities, CONFIRM, noted.count, "dead letters");
    for (uint64_t i = 0; rc == EXIT_OK && i < list.count; i++) {
        struct noted_letter note;
        memcpy(&note, buffer_bytes(&noted.letters) + i * sizeof note, sizeof note);
        rc = letters_settle_noted(entities, flag, &note, &noted.settled);
    }
    buffer_close(&noted.letters);
    if (rc != EXIT_OK) return rc;
    letters_print_settled(cli, flag, &noted);
    return noted.settled == noted.count ? EXIT_OK : EXIT_REFUSED;
}

/* --- one dead letter --- */

static int letters_settle(struct entity_client *entities, void *context)
{
    const struct cli *cli = entities->cli;
    int flag = cli->values[AGAIN] != NULL ? AGAIN : DROP;
    const char *id = cli->values[flag];
    (void)context;
    int rc = entity_call(entities, ENTITY_COMMAND, "letters", ".%s %s", flags[flag].name, id);
    if (rc != EXIT_OK) return rc;
    if (cli->json) {
        struct json json = json_to(stdout);
        json_object(&json, NULL);
        json_text(&json, "letter", id);
        json_text(&json, "outcome", flag == AGAIN ? "handled" : "dropped");
        if (flag == AGAIN) json_word(&json, "phase", entities->reply);
        json_end(&json);
    } else if (flag == AGAIN) {
        printf("letter %s was handled; its entity is %.*s\n", id, WORD_WHOLE(entities->reply));
    } else {
        printf("letter %s was dropped\n", id);
    }
    return EXIT_OK;
}

static int letters_run(struct cli *cli)
{
    bool again = cli->values[AGAIN] != NULL, drop = cli->values[DROP] != NULL;
    if (again && drop)
        return cli_fail(cli, EXIT_USAGE, "letters", "give one of them", "--again and --drop exclude each other");
    if (!again && !drop) return entity_client_run(cli, letters_print, NULL);
    bool is_all = strcmp(cli->values[again ? AGAIN : DROP], "all") == 0;
    return entity_client_run(cli, is_all ? letters_settle_all : letters_settle, NULL);
}

const struct command command_letters = {
    .name = "letters",
    .words = "",
    .text = "dead letters: messages that no entity could handle",
    .details =
        "Prints each dead letter with its reason, oldest first. Equal letters are counted. A letter stays until you\n"
        "settle it: remove the cause, for example by an upgrade, and then use --again. --again ID sends one of the\n"
        "counted copies, and --drop ID deletes all copies.\n"
        "Exit: 5 where there is no such letter, a message fails again, or nobody has confirmed --drop all.\n",
    .talks = true,
    .flags = flags,
    .run = letters_run,
};
