/* SPDX-License-Identifier: Apache-2.0 */
/* test_plugin.c - plugins are found, loaded and checked; every refusal names the file and the reason.
 * Argument: the folder of the fixtures. */
#include "statemachine/runner/loader/plugin.h"

#include "tests/support/unit.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "lockstep/errors.h"
#include "statemachine/runner/loader/elf_file.h"
#include "tests/support/load.h"

static const char *fixtures;
static char why[1024], path[4096];

static const char *fixture(const char *name)
{
    snprintf(path, sizeof path, "%s/fixture_%s.so", fixtures, name);
    return path;
}

TEST(a_good_plugin_is_loaded_with_its_name_and_version)
{
    struct plugin plugin;
    ck_assert_int_eq(load_plugin(fixture("good"), "fixture", &plugin, why, sizeof why), 0);
    ck_assert_str_eq(plugin.machine.name, "fixture");
    ck_assert_str_eq(plugin.machine.version, "7.1");
    ck_assert(plugin.machine.apply != NULL);
    ck_assert_int_eq(load_plugin(path, NULL, &plugin, why, sizeof why), 0); /* any name will do */
}

static const struct refusal {
    const char *fixture;
    int code;
    const char *says[3];
} refusals[] = {
    {"newer_abi", LOCKSTEP_EABI, {"needs a newer release", "use lockstep 1.2", "build the file again"}},
    {"old_runtime", LOCKSTEP_EABI, {"its runtime is older than 0.4", "build the file again"}},
    {"no_symbol", LOCKSTEP_EABI, {"exports no table `lockstep_machine`", "as lockstep/machine.h shows"}},
    {"function", LOCKSTEP_EABI, {"exports no table `lockstep_machine`"}},
    {"tiny", LOCKSTEP_EINVAL, {"table claims 0 bytes, has 4", "sizeof(struct lockstep_machine)"}},
    {"too_small", LOCKSTEP_EINVAL, {"table claims 16 bytes", "needs at least 24"}},
    {"beyond", LOCKSTEP_EINVAL, {"table claims 4096 bytes, has"}},
    {"no_open", LOCKSTEP_EINVAL, {"it has no open"}},
    {"no_close", LOCKSTEP_EINVAL, {"it has no close"}},
    {"no_apply", LOCKSTEP_EINVAL, {"it has no apply"}},
    {"no_name", LOCKSTEP_EINVAL, {"its name is not 1 to 63 of a-z"}},
    {"bad_name", LOCKSTEP_EINVAL, {"its name is not 1 to 63 of a-z"}},
    {"long_name", LOCKSTEP_EINVAL, {"its name is not 1 to 63 of a-z"}},
    {"no_version", LOCKSTEP_EINVAL, {"its version is not"}},
    {"bad_version", LOCKSTEP_EINVAL, {"its version is not"}},
    {"managed_no_apply", LOCKSTEP_EINVAL, {"it has no apply", "lockstep/state.h"}},
    {"managed_bad_name", LOCKSTEP_EINVAL, {"its name is not 1 to 63 of a-z"}},
    {"no_begin", LOCKSTEP_EINVAL, {"snapshot_begin and snapshot_end come together"}},
    {"no_end", LOCKSTEP_EINVAL, {"snapshot_begin and snapshot_end come together"}},
    {"no_hash", LOCKSTEP_EINVAL, {"it needs hash, snapshot_write and restore", "a managed machine"}},
    {"no_write", LOCKSTEP_EINVAL, {"it needs hash, snapshot_write and restore"}},
    {"no_restore", LOCKSTEP_EINVAL, {"it needs hash, snapshot_write and restore"}},
    {"unresolved", LOCKSTEP_EINVAL, {"cannot be loaded", "defined_nowhere"}}, /* RTLD_NOW: here, and not in apply */
};

TEST(a_bad_plugin_is_refused_with_the_reason)
{
    for (size_t i = 0; i < sizeof refusals / sizeof refusals[0]; i++) {
        struct plugin plugin;
        memset(&plugin, 0x5a, sizeof plugin);
        const struct refusal *refusal = &refusals[i];
        int rc = load_plugin(fixture(refusal->fixture), NULL, &plugin, why, sizeof why);
        ck_assert_msg(rc == refusal->code, "%s: %d, %s", refusal->fixture, rc, why);
        ck_assert_msg(strstr(why, path) != NULL, "%s is not named in: %s", path, why);
        for (size_t j = 0; j < 3 && refusal->says[j] != NULL; j++)
            ck_assert_msg(strstr(why, refusal->says[j]) != NULL, "\"%s\" is not in: %s", refusal->says[j], why);
        ck_assert_int_eq(plugin.machine.size, 0x5a5a5a5a); /* untouched */
    }
}

TEST(another_machine_is_refused_with_both_names)
{
    struct plugin plugin;
    int rc = load_plugin(fixture("good"), "bank", &plugin, why, sizeof why);
    ck_assert_int_eq(rc, LOCKSTEP_EFOREIGN);
    ck_assert_ptr_nonnull(strstr(why, "`fixture` version 7.1"));
    ck_assert_ptr_nonnull(strstr(why, "`bank` is expected"));
}

TEST(an_older_table_is_taken_and_what_it_lacks_is_null)
{
    struct plugin plugin;
    ck_assert_int_eq(load_plugin(fixture("older"), NULL, &plugin, why, sizeof why), 0);
    ck_assert(plugin.machine.apply != NULL);
    ck_assert(plugin.machine.query == NULL); /* the member is in the file, but beyond the declared size */
    ck_assert_int_eq(load_plugin(fixture("older_truncated"), NULL, &plugin, why, sizeof why), 0);
    ck_assert(plugin.machine.query == NULL); /* a partial member counts as missing */
}

TEST(a_newer_table_of_the_same_abi_is_taken)
{
    struct plugin plugin;
    ck_assert_int_eq(load_plugin(fixture("newer"), NULL, &plugin, why, sizeof why), 0);
    ck_assert_uint_gt(plugin.machine.size, sizeof plugin.machine);
    ck_assert(plugin.machine.apply != NULL);
}

static void write_text(const char *to, const char *text, size_t bytes)
{
    unlink(to);
    FILE *file = fopen(to, "wb");
    ck_assert_ptr_nonnull(file);
    ck_assert_uint_eq(fwrite(text, 1, bytes, file), bytes);
    ck_assert_int_eq(fclose(file), 0);
}

TEST(what_is_no_shared_object_is_refused)
{
    struct plugin plugin;
    ck_assert_int_eq(load_plugin("/nowhere/bank.so", NULL, &plugin, why, sizeof why), LOCKSTEP_ENOTFOUND);
    ck_assert_ptr_nonnull(strstr(why, "/nowhere/bank.so: cannot be read: No such file"));
    ck_assert_int_eq(load_plugin(fixtures, NULL, &plugin, why, sizeof why), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why, "it is a directory"));
    ck_assert_int_eq(load_plugin("/dev/null", NULL, &plugin, why, sizeof why), LOCKSTEP_EINVAL);
    char file[4096];
    snprintf(file, sizeof file, "%s/text.so", fixtures);
    write_text(file, "", 0);
    ck_assert_int_eq(load_plugin(file, NULL, &plugin, why, sizeof why), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why, "it is empty"));
    write_text(file, "int main(void) {}", 17);
    ck_assert_int_eq(load_plugin(file, NULL, &plugin, why, sizeof why), LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why, "cannot be loaded"));
    ck_assert_ptr_null(strstr(why, "cannot be loaded: /"));
    ck_assert_ptr_nonnull(strstr(why, "lockstep machine build"));
    unlink(file);
}

TEST(a_plugin_for_another_cpu_is_rejected_with_both_architectures)
{
    enum { CLASS_AT = 4, BYTE_ORDER_AT = 5, MACHINE_AT = 18 };
    static const struct {
        uint8_t class, byte_order, machine[2];
        const char *name;
    } headers[] = {
        {2, 1, {62, 0}, "x86_64"},
        {2, 1, {183, 0}, "aarch64"},
        {1, 1, {40, 0}, "arm"},
        {2, 2, {0, 22}, "s390x"},
        {1, 1, {62, 0}, "x86_64 (32-bit, little-endian)"},
        {2, 1, {0, 4}, "ELF machine 1024 (64-bit, little-endian)"},
    };
    struct version_file file;
    ck_assert_int_eq(plugin_read(fixture("good"), &file, why, sizeof why), 0);
    const struct elf_name host = elf_architecture(&file);

    for (size_t i = 0; i < sizeof headers / sizeof headers[0]; i++) {
        if (strcmp(headers[i].name, host.text) == 0) continue;
        file.bytes[CLASS_AT] = headers[i].class;
        file.bytes[BYTE_ORDER_AT] = headers[i].byte_order;
        memcpy(file.bytes + MACHINE_AT, headers[i].machine, sizeof headers[i].machine);

        struct plugin plugin;
        char expected[256];
        snprintf(expected, sizeof expected, "built for %s, but this host is %s;", headers[i].name, host.text);
        ck_assert_int_eq(plugin_load(&file, path, NULL, &plugin, why, sizeof why), LOCKSTEP_EINVAL);
        ck_assert_msg(strstr(why, expected) != NULL, "%s", why);
    }
    free(file.bytes);
}

TEST(a_build_over_the_file_of_a_running_plugin_changes_nothing)
{
    struct version_file good;
    struct plugin moving;
    void *machine = NULL;
    ck_assert_int_eq(plugin_read(fixture("good"), &good, why, sizeof why), 0);
    write_text(fixture("moving"), (const char *)good.bytes, good.count);
    ck_assert_int_eq(load_plugin(path, NULL, &moving, why, sizeof why), 0);
    FILE *over = fopen(path, "r+b"); /* the same inode, in place, as a linker or cp does */
    memset(good.bytes, 0xcc, good.count);
    fwrite(good.bytes, 1, good.count, over);
    fclose(over);
    ck_assert_int_eq(moving.machine.open(NULL, &machine), 0);
    moving.machine.close(machine);
    unlink(path);
    free(good.bytes);
}

TEST(each_load_has_static_variables_of_its_own)
{
    void *variables[2];
    for (unsigned i = 0; i < 2; i++) {
        struct plugin plugin;
        ck_assert_int_eq(load_plugin(fixture("good"), NULL, &plugin, why, sizeof why), 0);
        ck_assert_int_eq(plugin.machine.open(NULL, &variables[i]), 0);
    }
    ck_assert_ptr_ne(variables[0], variables[1]);
}

TEST(a_plugin_may_need_a_library_besides_those_of_c)
{
    struct plugin plugin;
    ck_assert_int_eq(load_plugin(fixture("foreign"), NULL, &plugin, why, sizeof why), 0);
}

TEST(a_description_has_the_name_the_version_and_the_id_or_the_loaders_reason)
{
    struct plugin_file about;
    ck_assert_int_eq(plugin_describe(fixture("good"), true, &about, why, sizeof why), 0);
    ck_assert_str_eq(about.name, "fixture");
    ck_assert_str_eq(about.version, "7.1");
    struct version_id id = version_id_of(about.file.bytes, about.file.count);
    ck_assert(version_same(&about.file.id, &id));
    free(about.file.bytes);
    ck_assert_int_eq(plugin_describe(fixture("newer_abi"), true, &about, why, sizeof why), LOCKSTEP_EABI);
    ck_assert_ptr_nonnull(strstr(why, "use lockstep 1.2"));
}

TEST(a_constructor_that_crashes_or_exits_does_not_end_the_describing_process) /* X1 */
{
    static const char *const names[] = {"crashes", "exits"};
    for (unsigned i = 0; i < 2; i++) {
        struct plugin_file about;
        ck_assert_int_eq(plugin_describe(fixture(names[i]), true, &about, why, sizeof why), LOCKSTEP_EINVAL);
        ck_assert_ptr_nonnull(strstr(why, path));
        ck_assert_ptr_nonnull(strstr(why, "look at its constructors"));
    }
}

TEST(a_machine_is_found_by_name_in_the_folder_of_the_environment)
{
    char found[4096];
    setenv("LOCKSTEP_MACHINES", fixtures, 1);
    ck_assert_int_eq(plugin_find("fixture_good", "/base", found, sizeof found, why, sizeof why), 0);
    ck_assert_str_eq(found, fixture("good"));
    unsetenv("LOCKSTEP_MACHINES");
}

TEST(a_machine_is_found_by_path_relative_to_the_configuration)
{
    char found[4096];
    ck_assert_int_eq(plugin_find("./fixture_good.so", fixtures, found, sizeof found, why, sizeof why), 0);
    ck_assert_int_eq(access(found, R_OK), 0);
    ck_assert_int_eq(plugin_find("fixture_good.so", fixtures, found, sizeof found, why, sizeof why), 0);
    ck_assert_str_eq(found, fixture("good"));
    ck_assert_int_eq(plugin_find(fixture("good"), "/base", found, sizeof found, why, sizeof why), 0);
    ck_assert_str_eq(found, path);
    ck_assert_int_eq(plugin_find("./bank.so", "/base", found, sizeof found, why, sizeof why), LOCKSTEP_ENOTFOUND);
    ck_assert_ptr_nonnull(strstr(why, "/base/./bank.so"));
}

TEST(a_machine_that_is_nowhere_is_refused_with_every_place)
{
    char found[4096];
    setenv("LOCKSTEP_MACHINES", "/from/environment", 1);
    int rc = plugin_find("absent", "/base", found, sizeof found, why, sizeof why);
    unsetenv("LOCKSTEP_MACHINES");
    ck_assert_int_eq(rc, LOCKSTEP_ENOTFOUND);
    ck_assert_ptr_nonnull(strstr(why, "absent.so"));
    ck_assert_ptr_nonnull(strstr(why, "/from/environment"));
    char program[4096];
    ssize_t count = readlink("/proc/self/exe", program, sizeof program - 1);
    program[count] = '\0';
    *strrchr(program, '/') = '\0';
    ck_assert_ptr_nonnull(strstr(why, program));
    ck_assert_ptr_nonnull(strstr(why, "lockstep/machines"));
    ck_assert_int_eq(plugin_find("", "/base", found, sizeof found, why, sizeof why), LOCKSTEP_EINVAL);
}

int main(int argc, char **argv)
{
    if (argc != 2) return 2;
    fixtures = argv[1];
    return unit_run();
}
