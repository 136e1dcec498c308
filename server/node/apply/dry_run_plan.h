/* SPDX-License-Identifier: Apache-2.0 */
/* dry_run_plan.h - collects what the children of a dry run have found out about the data, as lines for the operator.
 * `original` runs the active version, and `candidate` the new one. Both have started. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_APPLY_DRY_RUN_PLAN_H
#define LOCKSTEP_SERVER_NODE_APPLY_DRY_RUN_PLAN_H

#include "base/text.h"
#include "server/node/apply/children.h"
#include "server/node/apply/versions.h"

/* Adds a line to one of the texts in struct dry_run_details. */
#define DRY_RUN_NOTE(text, ...) text_append(text, sizeof text, "\nwarning: " __VA_ARGS__)

/* Repeat each of these until it returns true. */

/* Let the original publish its declarations, for a candidate with compares_with_parent. */
bool dry_run_plan_get_declarations(struct child *original);

/* Add the tables that have fewer rows in the candidate. */
bool dry_run_plan_add_losses(struct dry_run_details *details, struct child *original, struct child *candidate,
                             bool is_rollback);

/* Add the result of the candidate's comparison, if it has got declarations. */
bool dry_run_plan_add_findings(struct dry_run_details *details, const struct child *candidate);

/* Add what the candidate's restore() has warned of. */
void dry_run_plan_add_warnings(struct dry_run_details *details, const struct child *candidate);

/* The active version's calls have no limits. If the candidate's have, add the methods that may not fit them. */
void dry_run_plan_add_long_calls(const struct apply *apply, struct dry_run_details *details,
                                 const struct child *candidate);

#endif
