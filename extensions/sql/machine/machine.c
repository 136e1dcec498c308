/* SPDX-License-Identifier: Apache-2.0 */
/* machine.c - the state machine `sql`: a replicated SQLite database, whose clients send the statements. */
#include "extensions/sql/machine/handlers.h"
#include "extensions/sql/machine/sql_descriptors.h"

static const struct lockstep_method methods[] = {
    {.path = "/sql.v1.Sql/Execute", .kind = LOCKSTEP_METHOD_COMMAND, .handler = sql_batch_run},
    {.path = "/sql.v1.Sql/Query", .kind = LOCKSTEP_METHOD_QUERY, .handler = sql_batch_run},
};

static const struct lockstep_service service = LOCKSTEP_SERVICE(methods, sql_descriptors);

LOCKSTEP_SQL("sql", "1", NULL, .apply = sql_text_run, .query = sql_text_run, .service = &service);
