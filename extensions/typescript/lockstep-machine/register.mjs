// SPDX-License-Identifier: Apache-2.0
// With `node --import lockstep-machine/register`, a Simulation runs its state machine in the production engine.
//
// A test passes a module to the Simulation, but building a plugin needs the module's file, which JavaScript does not
// reveal. So this hook makes each TypeScript module of the project record its own URL, for plugin.ts.
import { register } from 'node:module';
import { isMainThread } from 'node:worker_threads';

const RECORD = "(globalThis[Symbol.for('lockstep.modules')] ??= new WeakMap()).set(lockstep$self, import.meta.url);";

// Node.js imports this file again in the thread that runs the hooks.
if (isMainThread) register(import.meta.url);

export async function load(url, context, nextLoad) {
  const loaded = await nextLoad(url, context);
  const isTypeScript = /^file:[^?]*\.m?ts(\?|$)/.test(url);
  if (!isTypeScript || !loaded.format?.startsWith('module')) return loaded;

  const source = typeof loaded.source === 'string' ? loaded.source : new TextDecoder().decode(loaded.source);
  return { ...loaded, source: `${source}\nimport * as lockstep$self from ${JSON.stringify(url)};\n${RECORD}\n` };
}
