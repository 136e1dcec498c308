// SPDX-License-Identifier: Apache-2.0
// Runs a Standard Schema, for arguments and for rows.
import type { Schema } from './index.js';
import { encode } from './json.js';

export interface Issue {
  message: string;
  path?: readonly (PropertyKey | { key: PropertyKey })[];
}

export const pathOf = ({ path = [] }: Issue) =>
  Array.from(path, (step) => (typeof step === 'object' ? step.key : step));

export function runSchema(schema: Schema, value: unknown): { value: unknown; issues?: Issue[] } {
  const result = schema['~standard'].validate(value);
  if (result instanceof Promise) throw new TypeError('the schema is async, or a check in the schema has thrown');
  return result as { value: unknown };
}

const hasFields = (value: unknown) =>
  typeof value === 'object' && value !== null && !(value instanceof Date) && !(value instanceof Uint8Array);

/** The path of a value in `output` that `input` lacks, or has in another form. */
function findChange(input: any, output: any): string[] | undefined {
  if (!hasFields(input) || !hasFields(output)) return encode(input) === encode(output) ? undefined : [];

  for (const field in output) {
    const path = input[field] !== output[field] && findChange(input[field], output[field]);
    if (path) return [field, ...path];
  }
  return undefined;
}

/**
 * Why a row does not match its table's schema, if it does not. Reads do not run the schema, so a row that relies on a
 * default value or a transformation would not have the type that its readers expect.
 */
export function findMismatch(schema: Schema, row: unknown): string | undefined {
  const { value, issues } = runSchema(schema, row);
  const path = issues ? pathOf(issues[0]!) : findChange(row, value);
  if (!path) return undefined;

  const message = issues ? issues[0]!.message : 'the schema would add or change this value';
  return path.length > 0 ? `${path.map(String).join('.')}: ${message}` : message;
}
