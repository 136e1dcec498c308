/* SPDX-License-Identifier: Apache-2.0 */
/* powercut.c - cuts the power after every file call of the real storage, recovery included.
 *
 *   world ── process ── process ── ...      a process that works on the directory and is killed, its calls recorded
 *             │ point, point, ...     after each recorded call: one crash image, opened by the real recovery, twice
 *             │  └─ point, ...        some of these openings are recorded and cut too, up to DEPTH_MAX cuts in a row
 *             ▼
 *            the next process goes on from the cache's contents (kill -9), or from a crash image (power cut)
 *
 * tests/support/exerciser.h describes the actions and checks, medium.h the images. World 0 tests J3: a process is
 * killed between a write and its flush, the next process shows the cached data, and then the power is cut.
 * Some images are opened again with one file truncated. That may be rejected, but must not lose a promise (J15).
 * Thread: one. Each opening is a separate process, so any failure is reported and the next opening starts clean.
 * An image is named WORLD/PROCESS/POINT[/POINT...]. These numbers decide all choices, so the name replays the image. */
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/random.h"
#include "lockstep/errors.h"
#include "storage/directory/identity.h"
#include "tests/model/powercut/medium.h"
#include "tests/model/powercut/recorder.h"
#include "tests/model/powercut/truncate.h"
#include "tests/support/exerciser.h"

enum {
    DEPTH_MAX = 3,     /* of power cuts in a row, all but the first during recovery */
    PROCESSES_MAX = 8, /* per world */
    NAME_MAX_ = 4 + DEPTH_MAX,
    PATH_BYTES = 512,
    CHILD_SECONDS_MAX = 120,
    FIRST_START_CALLS = 40,
    FREE_BYTES_MIN = 128 << 20, /* space for the few small directories that exist at a time */
    RECORDED_ONE_IN = 80,       /* an opening makes about 80 calls; the chance halves at the next depth */
    TRUNCATED_ONE_IN = 4,
    NOTE_IDENTITY = 100,
    NOTE_FLUSH, /* these two are only counted */
    NOTE_COMPACTION,
};

/* The directory's identity is promised, too. */
struct identity_note {
    uint32_t type, state;
    raft_member member;
};

struct promised {
    struct exerciser_promise storage;
    struct identity_note identity;
};

/* An image's name, as numbers. */
struct image_name {
    uint64_t numbers[NAME_MAX_];
    int count;
};

static struct {
    uint64_t images_wanted, world_first, every;
    enum medium_lie lie;
    struct image_name replay; /* count 0 = all images */
    bool quiet;               /* failures are expected */
    char base[PATH_BYTES / 4];
    uint64_t images, images_in_recovery, images_truncated, processes, failures;
    uint64_t acknowledged, installs, bases_moved, flushes, compactions; /* totals over all processes */
    uint64_t worlds, compacting_worlds;                                 /* without world 0 */
} run = {.world_first = 1};

static bool must_be_rejected; /* in a child: the inspection has found the truncation, so the opening must fail */
static struct store store;
static struct exerciser exerciser = {.store = &store};

/* --- a process on the directory ------------------------------------------------------------------------------------- */

static void note_exerciser(void *context, const struct exerciser_note *note)
{
    (void)context;
    if (recorder_note != NULL) recorder_note(note, (uint32_t)exerciser_note_bytes(note));
}

__attribute__((noreturn)) static void give_up(const char *what, const char *why)
{
    fprintf(stderr, "%s: %s\n", what, why);
    _exit(1);
}

/* The opening has failed. That is the end of the child, and a failure unless a truncation explains it. */
__attribute__((noreturn)) static void opening_failed(const char *what, int rc, const char *why)
{
    if (must_be_rejected && rc == LOCKSTEP_ECORRUPT) _exit(0);
    give_up(what, why);
}

static void promise_identity(struct promised *promised, const struct identity *identity, bool recorded)
{
    struct identity_note note = {
        .type = NOTE_IDENTITY, .state = (uint32_t)identity->state, .member = identity->member_id};
    const struct identity_note *before = &promised->identity;
    if (before->member != 0 && (note.member != before->member || note.state < before->state))
        give_up("identity", "it is not the one that was stored");
    promised->identity = note;
    if (recorded) recorder_note(&note, sizeof note);
}

static struct bootstrap_record bootstrap_of(raft_member member)
{
    return (struct bootstrap_record){.cluster_id = 7,
                                     .time_ns = 1000,
                                     .cluster = "c",
                                     .machine = "kv",
                                     .configuration = {.uncommitted_bytes_max = 16384,
                                                       .level = DURABILITY_LEVEL_FSYNC,
                                                       .member_count = 1,
                                                       .members = {{.id = member,
                                                                    .role = CONFIGURATION_VOTER,
                                                                    .name = "n1",
                                                                    .client = "127.0.0.1:1",
                                                                    .peer = "127.0.0.1:2"}}}};
}

/* Open lock, identity and storage as a node does. A new directory first gets a bootstrap record. */
static struct identity_directory *open_node(const char *root, uint64_t seed, struct promised *promised, bool recorded)
{
    static char directory[PATH_BYTES];
    struct identity_directory *held = NULL;
    struct identity identity;
    char why[1024];
    snprintf(directory, sizeof directory, "%s/node", root);
    int rc = identity_open(disk_posix(), directory, "n1", seed | 1, &held, &identity, why, sizeof why);
    if (rc != 0) opening_failed("identity", rc, why);
    promise_identity(promised, &identity, recorded);
    while (identity.state != IDENTITY_COMPLETE) {
        identity.state = identity.state == IDENTITY_FRESH ? IDENTITY_PENDING : IDENTITY_COMPLETE;
        identity.bootstrap = bootstrap_of(identity.member_id);
        rc = identity_store(held, &identity);
        if (rc != 0) give_up("bootstrap", lockstep_error_text(rc));
        promise_identity(promised, &identity, recorded);
    }
    store_options(&store, directory, disk_posix(), kv_lmdb());
    exerciser_options(&store);
    store.options.member_id = identity.member_id;
    rc = store_open(&store);
    if (rc != 0) opening_failed("open", rc, store.why);
    if (must_be_rejected) give_up("open", "it accepts a directory that the inspection calls corrupt");
    exerciser.promise = &promised->storage;
    exerciser.noted = recorded ? note_exerciser : NULL;
    exerciser_begin(&exerciser);
    return held;
}

static void close_node(struct identity_directory *held)
{
    store_close(&store);
    identity_close(held);
}

/* Note the flushes and compactions of SSTables since `before`. */
static void note_tables(struct storage_tables_status *before)
{
    struct storage_status now;
    storage_status_read(store.storage, &now);

    if (now.tables.flushes != before->flushes) recorder_note(&(uint32_t){NOTE_FLUSH}, sizeof(uint32_t));
    if (now.tables.compactions != before->compactions) recorder_note(&(uint32_t){NOTE_COMPACTION}, sizeof(uint32_t));
    *before = now.tables;
}

enum { COMPACTING_WORLD_EVERY = 16 };

/* The usual moods take too few snapshots for a short run to cut many compactions. */
static void favour_compactions(void)
{
    memset(&exerciser.mood, 0, sizeof exerciser.mood);
    exerciser.mood.append = exerciser.mood.journal = 1;
    exerciser.mood.commit = exerciser.mood.log = exerciser.mood.snapshot = 4;
    exerciser.mood.entry_bytes_max = 300;
}

/* Run a process until the process is killed or the turns are over. A world's first process is killed during the start,
 * at a different call in each world. */
static void work(const char *root, uint64_t world, uint64_t process, uint64_t seed, struct promised *promised)
{
    struct random dice;
    random_seed(&dice, seed);
    exerciser.dice = &dice;
    uint64_t turns = random_between(&dice, 5, 300);
    const bool is_compacting = world % COMPACTING_WORLD_EVERY == 0;
    if (process == 0)
        recorder_kill_after(world % FIRST_START_CALLS);
    else if (!is_compacting && random_chance(&dice, 7, 8))
        recorder_kill_after(random_below(&dice, random_chance(&dice, 1, 2) ? 60 : 400));
    struct identity_directory *held = open_node(root, seed, promised, true);
    if (is_compacting) favour_compactions();

    struct storage_tables_status tables = {0};
    for (uint64_t i = 0; i < turns && exerciser_goes_on(&exerciser); i++) {
        exerciser_turn(&exerciser);
        note_tables(&tables);
        const char *why = NULL;
        if (storage_failed(store.storage, &why) != 0) give_up("failed", why);
    }
    close_node(held);
}

/* J3: the first process is killed between a frame's write and flush. The second process only shows the recovered
 * state. */
static void work_j3(const char *root, uint64_t process, struct promised *promised)
{
    struct random dice;
    random_seed(&dice, process);
    exerciser.dice = &dice;
    struct identity_directory *held = open_node(root, 3, promised, true);
    if (process == 0) {
        store.hard_state = (struct storage_hard_state){.term = 5, .vote = 2};
        exerciser_persist(&exerciser, 0, true);
        store_run_journal(&store, 0);
        exerciser_note_acked(&exerciser);
        store_append(&store, 5, 100, 1);
        store_append(&store, 5, 100, 2);
        exerciser_persist(&exerciser, 1, false);
        recorder_kill_after(1); /* the write, and not the flush */
        store_run_journal(&store, 0);
        give_up("J3", "the frame was not written and flushed in two calls");
    }
    if (promised->storage.opened.last != 2) give_up("J3", "what the cache holds was not found after kill -9");
    close_node(held);
}

/* Recover the image, then recover the result of that recovery. */
static void examine_here(const char *root, uint64_t seed, struct promised *promised, bool recorded)
{
    struct random dice;
    random_seed(&dice, seed);
    exerciser.dice = &dice;
    close_node(open_node(root, seed, promised, recorded));
    close_node(open_node(root, seed, promised, recorded));
}

/* --- directories and traces --------------------------------------------------------------------------------------- */

static int remove_one(const char *path, const struct stat *status, int type, struct FTW *at)
{
    (void)status;
    (void)type;
    (void)at;
    return remove(path);
}

static void clear_directory(const char *path)
{
    (void)nftw(path, remove_one, 16, FTW_DEPTH | FTW_PHYS);
}

static void new_directory(char to[PATH_BYTES], const char *name, int number)
{
    snprintf(to, PATH_BYTES, "%s/%s%d", run.base, name, number);
    clear_directory(to);
    if (mkdir(to, 0700) == 0) return;
    fprintf(stderr, "%s: cannot be made: %s\n", to, strerror(errno));
    exit(2);
}

/* After a power cut, LMDB's lock file may have any content. */
static void scatter_garbage(const char *root, uint64_t seed)
{
    char path[PATH_BYTES + 32];
    uint8_t garbage[8192];
    struct random dice;
    random_seed(&dice, seed);
    random_fill(&dice, garbage, sizeof garbage);
    snprintf(path, sizeof path, "%s/node/data.mdb-lock", root);
    int descriptor = random_chance(&dice, 1, 2) ? open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600) : -1;
    if (descriptor < 0) return;
    ssize_t n = write(descriptor, garbage, random_below(&dice, sizeof garbage));
    lk_assert(n >= 0);
    close(descriptor);
}

struct trace {
    uint8_t *bytes;
    size_t count;
};

static struct trace trace_read(int descriptor)
{
    struct stat status;
    int rc = fstat(descriptor, &status);
    lk_assert(rc == 0 && status.st_size > 0);
    struct trace trace = {.count = (size_t)status.st_size};
    trace.bytes = mmap(NULL, trace.count, PROT_READ, MAP_PRIVATE, descriptor, 0);
    lk_assert(trace.bytes != MAP_FAILED);
    return trace;
}

static int trace_new(void)
{
    int descriptor = memfd_create("trace", MFD_CLOEXEC);
    lk_assert(descriptor >= 0);
    return descriptor;
}

/* --- images ------------------------------------------------------------------------------------------------------- */

static uint64_t seed_of(const struct image_name *name, uint64_t what)
{
    struct random dice;
    uint64_t seed = what;
    for (int i = 0; i < name->count; i++) {
        random_seed(&dice, seed ^ (name->numbers[i] * 0x9e3779b97f4a7c15));
        seed = random_u64(&dice);
    }
    return seed;
}

static bool wanted(const struct image_name *name)
{
    if (run.replay.count == 0) return true;
    int count = name->count < run.replay.count ? name->count : run.replay.count;
    return memcmp(name->numbers, run.replay.numbers, (size_t)count * sizeof name->numbers[0]) == 0;
}

static struct image_name name_below(const struct image_name *name, uint64_t number)
{
    struct image_name below = *name;
    lk_assert(below.count < NAME_MAX_);
    below.numbers[below.count++] = number;
    return below;
}

static void failed(const struct image_name *name, const char *what)
{
    run.failures++;
    if (run.quiet) return;
    printf("FAILED: %s; replay it: ./dev powercut --replay ", what);
    for (int i = 0; i < name->count; i++) printf("%s%" PRIu64, i == 0 ? "" : "/", name->numbers[i]);
    printf("\n");
}

/* Wait for the child. If the child failed, report the failure and return false. */
static bool wait_for(pid_t child, bool may_be_killed, const struct image_name *name)
{
    char what[64];
    int status = 0;
    while (waitpid(child, &status, 0) < 0) lk_assert(errno == EINTR);
    if (WIFEXITED(status) && WEXITSTATUS(status) == 0) return true;
    if (may_be_killed && WIFSIGNALED(status) && WTERMSIG(status) == SIGKILL) return true;
    snprintf(what, sizeof what, WIFSIGNALED(status) ? "ended by signal %d" : "exit %d",
             WIFSIGNALED(status) ? WTERMSIG(status) : WEXITSTATUS(status));
    failed(name, what);
    return false;
}

static pid_t fork_child(void)
{
    fflush(NULL);
    pid_t child = fork();
    lk_assert(child >= 0);
    if (child != 0) return child;
    alarm(CHILD_SECONDS_MAX);
    if (run.quiet) {
        int nowhere = open("/dev/null", O_WRONLY | O_CLOEXEC);
        lk_assert(nowhere >= 0);
        dup2(nowhere, STDERR_FILENO);
    }
    return 0;
}

static void explore(const struct trace *trace, struct medium *medium, struct promised *promised,
                    const struct image_name *name, int depth);

/* Make and open one image of the medium. Some openings are recorded and cut at every point, too. */
static void examine(const struct medium *medium, const struct promised *promised, const struct image_name *name,
                    int depth)
{
    char root[PATH_BYTES];
    uint64_t seed = seed_of(name, 1);
    struct random dice;
    random_seed(&dice, seed_of(name, 2));
    bool recorded = depth + 1 < DEPTH_MAX && random_chance(&dice, 1, RECORDED_ONE_IN * (1 + (uint64_t)depth));
    new_directory(root, "image", depth);
    medium_image(medium, seed, root);
    struct medium *again = recorded ? medium_open(root, run.lie) : NULL;
    scatter_garbage(root, seed);
    int trace_descriptor = recorded ? trace_new() : -1;
    struct promised *now = malloc(sizeof *now);
    lk_assert(now != NULL);
    memcpy(now, promised, sizeof *now);
    pid_t child = fork_child();
    if (child == 0) {
        if (recorded) recorder_start(root, trace_descriptor);
        examine_here(root, seed, now, recorded);
        _exit(0);
    }
    run.images++;
    run.images_in_recovery += depth > 0;
    bool good = wait_for(child, false, name);
    if (good && recorded) {
        struct trace trace = trace_read(trace_descriptor);
        explore(&trace, again, now, name, depth + 1);
        munmap(trace.bytes, trace.count);
    }
    if (recorded) close(trace_descriptor);
    medium_close(again);
    free(now);
}

/* Make the same image again, truncate one of its files, and open it. The inspection must predict the result. */
static void examine_truncated(const struct medium *medium, const struct promised *promised,
                              const struct image_name *name)
{
    char root[PATH_BYTES], directory[PATH_BYTES + 8];
    new_directory(root, "truncated", 0);
    medium_image(medium, seed_of(name, 1), root);
    snprintf(directory, sizeof directory, "%s/node", root);

    pid_t child = fork_child();
    if (child == 0) {
        static struct promised now;
        now = *promised;
        const enum truncate_outcome outcome = truncate_any_file(directory, seed_of(name, 7));
        must_be_rejected = outcome == TRUNCATE_REJECTED;
        if (outcome != TRUNCATE_NOTHING_TO_OPEN) examine_here(root, seed_of(name, 1), &now, false);
        _exit(0);
    }
    run.images_truncated++;
    (void)wait_for(child, false, name);
}

static void count_note(const struct exerciser_promise *before, const struct exerciser_note *note)
{
    if (note->type == EXERCISER_ACKED) run.acknowledged += note->acked_count - before->acked_count;
    if (note->type == EXERCISER_INSTALL_DONE) run.installs++;
    if (note->type == EXERCISER_OPENED && note->view.base > before->opened.base) run.bases_moved++;
}

static void take_note(struct promised *promised, const struct trace_record *record, const struct image_name *name)
{
    static struct exerciser_note note;
    char why[512];
    uint32_t type;
    memcpy(&type, trace_payload(record), sizeof type);
    run.flushes += type == NOTE_FLUSH;
    run.compactions += type == NOTE_COMPACTION;
    if (type == NOTE_FLUSH || type == NOTE_COMPACTION) return;
    if (type == NOTE_IDENTITY) {
        memcpy(&promised->identity, trace_payload(record), sizeof promised->identity);
        return;
    }
    memset(&note, 0, sizeof note);
    memcpy(&note, trace_payload(record), record->bytes < sizeof note ? record->bytes : sizeof note);
    count_note(&promised->storage, &note);
    if (!exerciser_promise_take(&promised->storage, &note, why, sizeof why)) failed(name, why);
}

/* Replay a recording to the end, updating `medium` and `promised`, and examine an image at every point. */
static void explore(const struct trace *trace, struct medium *medium, struct promised *promised,
                    const struct image_name *name, int depth)
{
    uint64_t point = 0, phase = seed_of(name, 3) % run.every;
    for (size_t at = 0; at < trace->count && run.failures == 0;) {
        const struct trace_record *record = (const void *)(trace->bytes + at);
        at += trace_record_bytes(record);
        medium_take(medium, record);
        if (record->type == TRACE_NOTE) {
            take_note(promised, record, name);
            continue;
        }
        struct image_name image = name_below(name, point);
        bool skipped = run.replay.count == 0 && (point % run.every != phase || run.images >= run.images_wanted);
        point++;
        if (skipped || !wanted(&image)) continue;
        examine(medium, promised, &image, depth);
        if (run.failures == 0 && seed_of(&image, 8) % TRUNCATED_ONE_IN == 0)
            examine_truncated(medium, promised, &image);
    }
}

/* --- worlds ------------------------------------------------------------------------------------------------------- */

/* Record one process in `root`, then cut the recording at every point. */
static void record_process(const char *root, struct medium *medium, struct promised *promised,
                           const struct image_name *name)
{
    char why[PATH_BYTES];
    int trace_descriptor = trace_new();
    uint64_t process = name->numbers[1];
    pid_t child = fork_child();
    if (child == 0) {
        recorder_start(root, trace_descriptor);
        if (name->numbers[0] == 0)
            work_j3(root, process, promised);
        else
            work(root, name->numbers[0], process, seed_of(name, 4), promised);
        _exit(0);
    }
    run.processes++;
    if (wait_for(child, true, name)) {
        struct trace trace = trace_read(trace_descriptor);
        explore(&trace, medium, promised, name, 0);
        munmap(trace.bytes, trace.count);
        if (run.failures == 0 && !medium_compare(medium, root, why, sizeof why)) failed(name, why);
    }
    close(trace_descriptor);
}

static void run_world(uint64_t world)
{
    char root[PATH_BYTES];
    struct image_name name = {.numbers = {world}, .count = 1};
    int place = 0, processes_max = world == 0 ? 2 : PROCESSES_MAX;
    struct promised *promised = calloc(1, sizeof *promised);
    lk_assert(promised != NULL);
    new_directory(root, "live", place);
    struct medium *medium = medium_open(root, run.lie);
    const uint64_t compactions_before = run.compactions;
    for (int process = 0;
         process < processes_max && run.failures == 0 && (run.replay.count != 0 || run.images < run.images_wanted);
         process++) {
        struct image_name now = name_below(&name, (uint64_t)process);
        if (run.replay.count != 0 && (uint64_t)process > run.replay.numbers[1]) break;
        record_process(root, medium, promised, &now);
        if (world == 0 || process == 0 || seed_of(&now, 5) % 3 == 0)
            continue; /* kill -9: the cache keeps all unflushed data */
        place = 1 - place;
        new_directory(root, "live", place);
        medium_image(medium, seed_of(&now, 6), root);
        scatter_garbage(root, seed_of(&now, 6));
        medium_close(medium);
        medium = medium_open(root, run.lie);
    }
    medium_close(medium);
    free(promised);

    run.worlds += world != 0;
    run.compacting_worlds += run.compactions > compactions_before;
}

static void run_worlds(void)
{
    if (run.replay.count != 0) {
        run_world(run.replay.numbers[0]);
        return;
    }
    run_world(0);
    for (uint64_t world = run.world_first; run.images < run.images_wanted && run.failures == 0; world++)
        run_world(world);
}

/* A short run ends before the first compacting world. Add some, with sparse cuts that spread over many compactions. */
static void run_compacting_worlds(void)
{
    enum { IMAGES = 100, POINTS_PER_IMAGE = 31 };
    run.images_wanted = run.images + IMAGES;
    run.every = POINTS_PER_IMAGE;

    for (uint64_t i = run.world_first; run.images < run.images_wanted && run.failures == 0; i++)
        run_world(i * COMPACTING_WORLD_EVERY);
}

static int canary(void)
{
    static const struct {
        enum medium_lie lie;
        const char *what;
    } lies[] = {{MEDIUM_FLUSHES_LIE, "flushes"}, {MEDIUM_DSYNC_LIES, "O_DSYNC writes"}};
    run.quiet = true;
    run.images_wanted = 2000; /* the run ends at the first failure */
    for (size_t i = 0; i < sizeof lies / sizeof lies[0]; i++) {
        run.lie = lies[i].lie;
        run.images = run.failures = 0;
        run_worlds();
        printf("a disk whose %s do nothing: %s after %" PRIu64 " images\n", lies[i].what,
               run.failures != 0 ? "found" : "NOT FOUND", run.images);
        if (run.failures == 0) return 1;
    }
    return 0;
}

/* --- the program -------------------------------------------------------------------------------------------------- */

static int usage(void)
{
    fprintf(stderr,
            "usage: powercut [--images N] [--first-seed S] [--every K] [--canary | --replay WORLD/PROCESS/POINT...]\n");
    return 2;
}

static bool parse_name(const char *text, struct image_name *ret)
{
    for (;;) {
        char *end;
        if (ret->count == NAME_MAX_) return false;
        ret->numbers[ret->count++] = strtoull(text, &end, 0);
        if (end == text || (*end != '/' && *end != '\0')) return false;
        if (*end == '\0') return ret->count >= 2;
        text = end + 1;
    }
}

static bool parse(int count, char **words, bool *ret_canary)
{
    for (int i = 1; i < count; i++) {
        char *end = NULL;
        if (strcmp(words[i], "--canary") == 0) {
            *ret_canary = true;
            continue;
        }
        if (i + 1 == count) return false;
        const char *option = words[i++];
        if (strcmp(option, "--replay") == 0) {
            if (!parse_name(words[i], &run.replay)) return false;
            continue;
        }
        uint64_t number = strtoull(words[i], &end, 0);
        if (*end != '\0' || number == 0) return false;
        if (strcmp(option, "--images") == 0)
            run.images_wanted = number;
        else if (strcmp(option, "--first-seed") == 0)
            run.world_first = number;
        else if (strcmp(option, "--every") == 0)
            run.every = number;
        else
            return false;
    }
    return true;
}

/* A short run checks only every seventh point, to reach more than one or two worlds. So does the canary, at any length. */
static void choose_length(bool is_canary)
{
    uint64_t images_default = getenv("LOCKSTEP_FULL") != NULL ? 10000 : getenv("LOCKSTEP_SHORT") != NULL ? 60 : 250;
    if (run.images_wanted == 0) run.images_wanted = images_default;
    if (run.every == 0) run.every = is_canary || run.images_wanted < 2000 ? 7 : 1;
}

/* Prefer a file system in memory, because the flushed files are removed a moment later. */
static bool make_base(void)
{
    const char *folders[] = {getenv("LOCKSTEP_POWERCUT_DIR"), "/dev/shm", "/tmp"};
    for (size_t i = 0; i < sizeof folders / sizeof folders[0]; i++) {
        struct statvfs status;
        if (folders[i] == NULL || statvfs(folders[i], &status) != 0) continue;
        if ((uint64_t)status.f_bavail * status.f_frsize < FREE_BYTES_MIN) continue;
        snprintf(run.base, sizeof run.base, "%s/lockstep-powercut-XXXXXX", folders[i]);
        if (mkdtemp(run.base) != NULL) return true;
    }
    return false;
}

int main(int count, char **words)
{
    bool is_canary = false;
    if (!parse(count, words, &is_canary)) return usage();
    choose_length(is_canary);
    if (recorder_start == NULL) {
        fprintf(stderr, "powercut: the recorder is not preloaded; start it by ./dev powercut\n");
        return 2;
    }
    if (!make_base()) {
        perror("powercut: no temporary directory");
        return 2;
    }
    int status = 0;
    if (is_canary) {
        status = canary();
    } else {
        printf("first seed %" PRIu64 "\n", run.world_first);
        run_worlds();
        if (run.replay.count == 0 && run.images >= 250) run_compacting_worlds();
        printf("%" PRIu64 " processes: %" PRIu64 " steps acknowledged, %" PRIu64 " installs, the base moved %" PRIu64
               " times\n%" PRIu64 " images, %" PRIu64 " of them in a recovery, %" PRIu64
               " also with a truncated file; %" PRIu64 " failed\n",
               run.processes, run.acknowledged, run.installs, run.bases_moved, run.images, run.images_in_recovery,
               run.images_truncated, run.failures);
        printf("%" PRIu64 " memtable flushes, %" PRIu64 " compactions, in %" PRIu64 " of %" PRIu64 " worlds\n",
               run.flushes, run.compactions, run.compacting_worlds, run.worlds);
        bool enough = run.images < 5000 || (run.installs > 0 && run.bases_moved > 0);
        enough &= run.images < 250 || run.compactions >= 10;
        if (!enough) printf("the processes reached too little to say anything\n");
        status = run.failures != 0 || !enough;
    }
    if (run.failures == 0 || is_canary)
        clear_directory(run.base);
    else
        printf("what was found is left in %s\n", run.base);
    return status;
}
