/* SPDX-License-Identifier: Apache-2.0 */
/* fulltext.c - charges for FTS5's auxiliary functions before they run (SQ3).
 *
 * Their loops call nothing that wrappers.c could count, and take quadratic time. An application's users supply both the
 * documents and the search terms, so they could otherwise stall a node through harmless SQL. */
#include "extensions/sql/runtime/runtime.h"

enum { COMPARISON_STEPS = 2 };

/* These are static in SQLite; link.sh makes them visible. */
typedef void fulltext_run(const Fts5ExtensionApi *api, Fts5Context *row, sqlite3_context *context, int count,
                          sqlite3_value **arguments);
fulltext_run fts5Bm25Function, fts5HighlightFunction, fts5SnippetFunction;

static struct fulltext_function {
    const char *name;
    fulltext_run *run;
    bool compares_matches; /* each with all others in the row */
} functions[] = {
    {"bm25", fts5Bm25Function, false},
    {"highlight", fts5HighlightFunction, false},
    {"snippet", fts5SnippetFunction, true},
};

static void sql_fulltext_call(const Fts5ExtensionApi *api, Fts5Context *row, sqlite3_context *context, int count,
                              sqlite3_value **arguments)
{
    const struct fulltext_function *function = api->xUserData(row);
    const int phrase_count = api->xPhraseCount(row);
    uint64_t match_count = 0;

    for (int phrase = 0; phrase < phrase_count; phrase++) {
        Fts5PhraseIter matches;
        int column, offset;
        if (api->xPhraseFirst(row, phrase, &matches, &column, &offset) != SQLITE_OK) break;
        for (; column >= 0; api->xPhraseNext(row, &matches, &column, &offset)) match_count++;
    }

    /* To sort the matches, FTS5 looks at every phrase for each of them. */
    uint64_t comparisons = match_count * (uint64_t)phrase_count;
    if (function->compares_matches) comparisons += match_count * match_count;

    const int rc = sql_spend_steps(comparisons * COMPARISON_STEPS);
    if (rc == SQLITE_OK)
        function->run(api, row, context, count, arguments);
    else
        sqlite3_result_error_code(context, rc);
}

void sql_fulltext_register(sqlite3 *db)
{
    fts5_api *fts5 = NULL;
    sqlite3_stmt *statement;
    sqlite3_prepare_v2(db, "SELECT fts5(?)", -1, &statement, NULL);
    sqlite3_bind_pointer(statement, 1, &fts5, "fts5_api_ptr", NULL);
    sqlite3_step(statement);
    sqlite3_finalize(statement);

    for (size_t i = 0; fts5 != NULL && i < sizeof functions / sizeof *functions; i++)
        fts5->xCreateFunction(fts5, functions[i].name, &functions[i], sql_fulltext_call, NULL);
}
