// SPDX-License-Identifier: Apache-2.0
// bundle.mjs DIRECTORY SOURCE - bundles a state machine with its project's esbuild, and writes DIRECTORY/script.c,
// which defines a struct script. Like build.sh, it reports a usage error in DIRECTORY/why, and exits with 2.
import { createHash } from 'node:crypto';
import { appendFileSync, readFileSync, writeFileSync } from 'node:fs';
import { SourceMap, createRequire, isBuiltin } from 'node:module';
import { basename, dirname, extname, join, resolve } from 'node:path';

const directory = process.argv[2];
const source = resolve(process.argv[3]);
const name = basename(source, extname(source));
const require = createRequire(source);

function refuse(why) {
  writeFileSync(join(directory, 'why'), why);
  process.exit(2);
}

/** Lists a file for `lockstep local --watch`, which needs to know it even if the build fails. */
function noteInput(path) {
  appendFileSync(join(directory, 'inputs'), `${path}\n`);
}

function locate(dependency) {
  try {
    return require.resolve(dependency);
  } catch {
    return refuse(
      `the package ${dependency} is missing; ` +
        `run 'npm install' in a project such as 'lockstep machine new NAME --typescript' writes`,
    );
  }
}

const FINGERPRINTS = '"lockstep:fingerprints"'; // a placeholder, which is replaced in the finished bundle
const OWN = 'lockstep'; // the namespace of globals.js, so that the bundle does not contain a temporary path

// Math.random() throws while modules load. These packages call it then, but need no unpredictable number: bignumber.js
// tests how many bits it has, and core-js tells its own copies apart. Each call is replaced with a constant.
const HARMLESS_RANDOM_CALLS = [
  { file: /\/node_modules\/bignumber\.js\/.*\.[cm]?js$/, call: /(?<=random53bitInt = \()Math\.random\(\)/ },
  { file: /\/node_modules\/core-js(-pure)?\/internals\/uid\.js$/, call: /(?<=postfix = )Math\.random\(\)/ },
];

const plugin = {
  name: OWN,
  setup(build) {
    build.onResolve({ filter: /^lockstep:globals$/ }, () => ({ path: 'globals', namespace: OWN }));
    build.onLoad({ filter: /^/, namespace: OWN }, () => ({
      contents: readFileSync(new URL('globals.js', import.meta.url)),
    }));
    for (const { file, call } of HARMLESS_RANDOM_CALLS) {
      build.onLoad({ filter: file, namespace: 'file' }, ({ path }) => ({
        contents: readFileSync(path, 'utf8').replace(call, '0.123456789'),
      }));
    }
    build.onLoad({ filter: /^/, namespace: 'file' }, ({ path }) => {
      if (!path.includes('/node_modules/')) noteInput(path);
    });
  },
};

/**
 * Lists the methods, timers, queues and answers that a state machine handles, for engine.c. This function runs in the
 * bundle. It is not part of the library, because a project may have an older copy of that.
 */
function workOf(exports) {
  let work = '';
  for (const [name, part] of Object.entries(exports)) {
    if (['command', 'query', 'timer', 'queue'].includes(part?.kind)) work += `(${part.kind} ${name})`;
    if (part?.kind === 'queue' && part.handlers.onAnswer) work += `(answer ${name})`;
  }
  return work;
}

async function bundle() {
  const esbuild = require(locate('esbuild'));

  // The globals are imported first, so that they are in place before any module of the application runs.
  const contents = `import { host } from 'lockstep:globals';
    import { serve } from ${JSON.stringify(join(dirname(locate('lockstep-machine')), 'serve.ts'))};
    import * as exports from ${JSON.stringify(source)};
    globalThis.lockstep = { ...serve(exports, host, ${FINGERPRINTS}), work: (${workOf})(exports) };`;

  try {
    return await esbuild.build({
      stdin: { contents, resolveDir: dirname(source), sourcefile: `${OWN}:main` },
      absWorkingDir: dirname(source),
      outfile: 'bundle.js',
      bundle: true,
      write: false,
      format: 'iife',
      platform: 'browser',
      target: 'es2022',
      plugins: [plugin],
      logLevel: 'silent',
      sourcemap: 'external',
      sourcesContent: false,
      legalComments: 'eof',
    });
  } catch ({ errors = [], message }) {
    for (const { text, location } of errors) {
      const [, wanted = ''] = /^Could not resolve "(.*)"/.exec(text) ?? [];
      if (isBuiltin(wanted))
        refuse(
          `${location.file}:${location.line} imports Node's module ${wanted}, but a machine has no I/O; ` +
            `use a pure package, or let a worker do that work as a job`,
        );
    }

    console.error(
      errors.length > 0 ? esbuild.formatMessagesSync(errors, { kind: 'error' }).join('').trimEnd() : message,
    );
    return process.exit(1);
  }
}

/**
 * Splits the bundle into its top-level statements, which esbuild indents by two spaces. A comment precedes each file.
 * No two top-level names are equal.
 */
function statementsOf(text) {
  const statements = [];
  let isLibrary = true;

  for (const source of text.split(/^(?= {2}[^\s)\]}])/m)) {
    // The only other comments are annotations, such as @__NO_SIDE_EFFECTS__.
    const [, comment] = /^ {2}\/\/ (.*)\n$/.exec(source) ?? [];
    const isFile = comment && !/^[@#]__/.test(comment);
    if (isFile) isLibrary = /(^|\/)(lockstep:|lockstep-machine\/|node_modules\/)/.test(comment);
    if (comment) continue;

    // __export() fills the namespace object of a module, so it is a part of that object's declaration.
    const [, name] = /^ {2}(?:var |(?:async )?function\*? |__export\()([\w$]+)/.exec(source) ?? [];
    statements.push({ source: source.trimEnd(), name, isLibrary });
  }
  return statements;
}

/** The variables that a statement may use: all of its words, except for obvious properties and strings. */
function wordsOf(source) {
  const isOther = /^(\.[\w$]+|"[\w$]+"|[{,]\s+[\w$]+:)$/;
  const tokens = source.match(/\.\.\.|\.[\w$]+|"[\w$]+"|[{,]\s+[\w$]+:|[\w$]+/g) ?? [];
  return new Set(tokens.filter((token) => !isOther.test(token)));
}

/** The statements that these statements use, directly or through those that `isFollowed` accepts. */
function reachedFrom(statements, isFollowed = () => true) {
  const reached = new Set(statements);
  for (const { uses } of reached) for (const used of uses) if (isFollowed(used)) reached.add(used);
  return reached;
}

/**
 * A declaration such as `const admin = addRole('admin')` can change another variable while the module is loaded. So a
 * variable is made to depend on every declaration that can reach it through the application's own code.
 *
 * Functions are left out, because declaring one runs nothing. So are calls of libraries, such as table() and
 * command(), or every schema would depend on the handlers. The exception is a call whose arguments call one of the
 * application's functions before the first callback.
 */
function addWriters(statements, declarations) {
  const isVariable = ({ source }) => /^ {2}var (?![\w$]+ = (async )?(\([^()]*\) =>|function\b))/.test(source);
  const isOwnFunction = (name) => declarations.get(name)?.some((found) => !found.isLibrary && !isVariable(found));

  function isLibraryCall(source) {
    const [beforeCallbacks] = source.split(/=>|\) \{/, 1);
    const callees = beforeCallbacks.match(/(?<![\w$.])[\w$]+(?=\()/g) ?? [];
    const [, outermost = ''] = /^ {2}var [\w$]+ = ([\w$]+)(?:\.[\w$]+)*\(/.exec(source) ?? [];
    return declarations.get(outermost)?.[0].isLibrary && !callees.some(isOwnFunction);
  }

  const isOwn = ({ source, isLibrary }) => !isLibrary && !isLibraryCall(source);
  const variables = statements.filter((statement) => isOwn(statement) && isVariable(statement));

  // Without a call or an assignment, a declaration only reads.
  const writers = variables.filter(({ source }) => /[(`]|=[^]*=|\+\+|--/.test(source));
  const targets = writers.map((writer) => [writer, reachedFrom([writer], isOwn)]);

  for (const [writer, reached] of targets)
    for (const variable of variables) if (reached.has(variable)) variable.uses.push(writer);
}

/**
 * For each export, a hash of all the code that it depends on. An upgrade checks a table's rows only if that has
 * changed. A schema is opaque at run time, because it can contain closures.
 *
 * A statement that declares no name is there for its side effects, so every export depends on it.
 */
function fingerprintsOf(text) {
  const all = statementsOf(text);
  const main = all.findLast(({ source }) => source.includes(FINGERPRINTS));
  const statements = all.slice(0, all.indexOf(main));

  const declarations = new Map();
  for (const statement of statements)
    declarations.set(statement.name, [...(declarations.get(statement.name) ?? []), statement]);

  // A word in a library only happens to equal a name of the application.
  for (const statement of statements)
    statement.uses = [...wordsOf(statement.source)]
      .flatMap((word) => declarations.get(word) ?? [])
      .filter((used) => used.isLibrary || !statement.isLibrary);
  addWriters(statements, declarations);

  function hash(name) {
    const reached = reachedFrom([...(declarations.get(undefined) ?? []), ...declarations.get(name)]);
    const sources = statements.filter((statement) => reached.has(statement)).map(({ source }) => source);
    return createHash('sha256').update(sources.join('\n')).digest('hex').slice(0, 16);
  }

  // If the bundle has another form than expected, there are no fingerprints, and all tables are checked.
  const [, namespace = ''] = /serve\w*\(([\w$]+),/.exec(main.source) ?? [];
  const exported =
    declarations
      .get(namespace)
      ?.at(-1)
      .source.matchAll(/^ {4}(\w+): \(\) => ([\w$]+),?$/gm) ?? [];
  const declared = [...exported].filter(([, , local]) => declarations.has(local));
  return Object.fromEntries(declared.map(([, name, local]) => [name, hash(local)]));
}

/**
 * The rows of struct script_place: one for each word of the bundle that comes from another line than the word before.
 */
function* placesOf(text, map) {
  const sourceMap = new SourceMap(map);
  let last;
  for (const [line, words] of text.split('\n').entries()) {
    for (const { index: column } of words.matchAll(/[\w$]+/g)) {
      const { originalSource, originalLine = 0 } = sourceMap.findEntry(line, column);
      const origin = `${map.sources.indexOf(originalSource) + 1}, ${originalLine + 1}`;
      if (origin === last) continue;

      // The first row starts at column 0, so that it also covers any text before the first word.
      yield `{${line + 1}, ${last ? column + 1 : 0}, ${origin}}`;
      last = origin;
    }
  }
}

/** A C string literal. Octal escapes have a fixed length, unlike hexadecimal ones, and `?` could form a trigraph. */
function literal(text) {
  const bytes = Buffer.from(text).toString('latin1');
  const escape = (byte) => `\\${byte.charCodeAt(0).toString(8).padStart(3, '0')}`;
  return `"${bytes.replace(/[^ -~]|["?\\]/g, escape)}"`;
}

if (!/^[a-z0-9_-]{1,63}$/.test(name))
  refuse(`the file's name is the machine's name, so it must have 1 to 63 of a-z 0-9 - _`);

// npm rewrites .package-lock.json whenever it changes a package.
for (const root of [dirname(source), process.cwd()])
  for (const file of ['tsconfig.json', 'package.json', 'node_modules/.package-lock.json']) noteInput(join(root, file));

const { outputFiles } = await bundle();
const map = JSON.parse(outputFiles[0].text);
const text = outputFiles[1].text.replace(FINGERPRINTS, JSON.stringify(fingerprintsOf(outputFiles[1].text)));

// lockstep's own files get no name, which hides them from stack traces.
const sources = map.sources.map((file) => (/(^|\/)(lockstep:|lockstep-machine\/)/.test(file) ? 'NULL' : literal(file)));

writeFileSync(
  join(directory, 'script.c'),
  `#include "typescript/script.h"
static const char *const sources[] = {NULL, ${sources.join(', ')}};
static const struct script_place places[] = {${[...placesOf(text, map)].join(',\n')}};
static const struct script script = {"${name}", ${literal(text)}, sources, places, sizeof places / sizeof *places};
LOCKSTEP_WITH_RUNTIME(lockstep_typescript_load, script);
`,
);
