/* SPDX-License-Identifier: Apache-2.0 */
/* graph.c - `machine graph`: the phases and rules of entities, in Graphviz's language. Names need no escapes (NAME_FORM).
 * Thread: main. */
#include "base/text.h"
#include "cli/kit/child_process.h"

static const struct {
    const char *name, *label, *style;
} arrow_kinds[] = {
    [LOCKSTEP_MESSAGE] = {"message", "", ""},
    [LOCKSTEP_TIMER] = {"timer", "after ", " style=dashed"},
    [LOCKSTEP_RETURN] = {"return", "returned ", " color=firebrick fontcolor=firebrick"},
    [LOCKSTEP_FAULT] = {"fault", "fault", " color=firebrick fontcolor=firebrick"},
    [LOCKSTEP_QUERY] = {"query", "query ", " style=dotted"},
};

static const char *graph_phase(const struct type_info *type, uint32_t phase)
{
    return phase == LOCKSTEP_ANY ? "any phase" : type->phases[phase];
}

static uint32_t graph_target(const struct rule_info *rule)
{
    return rule->next == LOCKSTEP_SAME ? rule->phase : rule->next;
}

static bool graph_shares_arrow(const struct rule_info *a, const struct rule_info *b)
{
    return a->type == b->type && a->kind == b->kind && a->access == b->access && a->phase == b->phase &&
           graph_target(a) == graph_target(b);
}

/* The first rule of an arrow prints the arrow, with a line for each of its rules. */
static void graph_print_arrow(const struct type_info *type, const struct rule_info *rules, size_t count, size_t at)
{
    const struct rule_info *rule = &rules[at];
    for (size_t i = 0; i < at; i++)
        if (graph_shares_arrow(&rules[i], rule)) return;
    printf("    \"%s/%s\" -> \"%s/%s\" [label=\"", type->name, graph_phase(type, rule->phase), type->name,
           graph_phase(type, graph_target(rule)));
    for (size_t i = at; i < count; i++)
        if (graph_shares_arrow(&rules[i], rule))
            printf("%s%s%s%s%s", i > at ? "\\n" : "", arrow_kinds[rule->kind].label, rules[i].message.name,
                   rules[i].answer[0] != 0 ? ": " : "", rules[i].answer);
    if (rule->kind == LOCKSTEP_TIMER)
        fputs(rule->after_ns != 0 ? text_write_duration(rule->after_ns).text : "a set time", stdout);
    printf("\"%s]\n",
           rule->access != LOCKSTEP_PUBLIC ? " color=gray40 fontcolor=gray40" : arrow_kinds[rule->kind].style);
}

static void graph_print_type(const struct machine_under_test *machine, uint32_t index)
{
    const struct type_info *type = &machine->info.types[index];
    const struct rule_info *rules = ITEMS(struct rule_info, machine->rules);
    size_t count = ITEM_COUNT(struct rule_info, machine->rules);
    bool has_any = false;
    printf("  subgraph cluster_%s {\n    label=\"%s\"\n", type->name, type->name);
    for (uint32_t i = 0; i < type->phase_count; i++)
        printf("    \"%s/%s\" [label=\"%s\"%s]\n", type->name, type->phases[i], type->phases[i],
               i == 0 ? " penwidth=2.5" : "");
    for (size_t i = 0; i < count; i++) {
        if (rules[i].type != index) continue;
        graph_print_arrow(type, rules, count, i);
        has_any |= rules[i].phase == LOCKSTEP_ANY;
    }
    if (has_any) printf("    \"%s/any phase\" [label=\"any phase\" style=\"rounded,dotted\"]\n", type->name);
    puts("  }");
}

static void graph_print(const struct machine_under_test *machine)
{
    printf("digraph \"%s\" {\n"
           "  graph [rankdir=LR fontname=Helvetica labeljust=l color=gray]\n"
           "  node [shape=box style=rounded fontname=Helvetica]\n"
           "  edge [fontname=Helvetica fontsize=11]\n",
           machine->info.name);
    for (uint32_t i = 0; i < machine->info.type_count; i++) graph_print_type(machine, i);
    puts("}");
}

static void graph_print_json(const struct machine_under_test *machine)
{
    for (size_t i = 0; i < ITEM_COUNT(struct rule_info, machine->rules); i++) {
        const struct rule_info *rule = &ITEMS(struct rule_info, machine->rules)[i];
        const struct type_info *type = &machine->info.types[rule->type];
        output_print(OUTPUT(Rule, .type = type->name, .phase = graph_phase(type, rule->phase),
                            .kind = arrow_kinds[rule->kind].name, .message = rule->message.name, .answer = rule->answer,
                            .internal = rule->access != LOCKSTEP_PUBLIC,
                            .after_ns = rule->kind == LOCKSTEP_TIMER ? rule->after_ns : 0,
                            .next = graph_phase(type, graph_target(rule))));
    }
}

static int graph_run(struct cli *cli)
{
    struct machine_under_test machine;
    int rc = machine_under_test_open(&machine, cli, cli->words[0]);
    if (rc == EXIT_OK && machine.info.type_count == 0)
        rc = cli_fail(cli, EXIT_USAGE, machine.path, "only entities have phases and rules", "this is a %s machine",
                      machine.info.is_managed ? "managed" : "plain");
    if (rc == EXIT_OK) (cli->json ? graph_print_json : graph_print)(&machine);
    machine_under_test_close(&machine);
    return rc;
}

const struct command command_machine_graph = {
    .name = "machine graph",
    .words = "FILE.so",
    .words_min = 1,
    .words_max = 1,
    .text = "draw the phases and rules of entities, as text for Graphviz",
    .details = "  lockstep machine graph shop.so | dot -Tsvg > shop.svg\n"
               "The first phase is bold, timers are dashed, queries dotted, internal messages gray, returned messages\n"
               "and faults red. A declared answer follows its message after a colon. The picture shows\n"
               "only the rules, so a handler's lockstep_become() has no arrow. -o json prints a line for each rule.\n",
    .run = graph_run,
};
