// SPDX-License-Identifier: Apache-2.0
// tsc.mjs FILE... - checks the types of TypeScript and JavaScript files. Run it from the root of the tree.
// It calls the compiler's API, because the tsc command would also report errors in the exempt files that they import.
import path from 'node:path';
import { fileURLToPath } from 'node:url';
import ts from 'typescript';

const CANNOT_FIND_MODULE = 2307;

const modules = fileURLToPath(new URL('node_modules', import.meta.url));
const files = process.argv.slice(2).map((file) => path.resolve(file));
const program = ts.createProgram(files, {
  strict: true,
  noEmit: true,
  allowJs: true,
  checkJs: true,
  allowImportingTsExtensions: true,
  target: ts.ScriptTarget.ES2025,
  module: ts.ModuleKind.NodeNext,
  moduleDetection: ts.ModuleDetectionKind.Force,
  typeRoots: [`${modules}/@types`],
  types: ['node'],
  paths: {
    'lockstep-client': [path.resolve('clients/node/lib/api.d.ts')],
    'lockstep-machine': [path.resolve('extensions/typescript/lockstep-machine/index.ts')],
    'lockstep-machine/testing': [path.resolve('extensions/typescript/lockstep-machine/testing.ts')],
    typescript: [`${modules}/typescript/lib/typescript.d.ts`],
    zod: [`${modules}/zod/index.d.ts`], // a state machine's types are inferred from its schemas
  },
});

const diagnostics = [...program.getOptionsDiagnostics()];
for (const source of program.getSourceFiles().filter(({ fileName }) => files.includes(fileName))) {
  diagnostics.push(...program.getSyntacticDiagnostics(source), ...program.getSemanticDiagnostics(source));
}

// Other packages and generated modules are not installed here, so their names can have any type.
const errors = diagnostics.filter(({ code }) => code !== CANNOT_FIND_MODULE);

process.stdout.write(ts.formatDiagnostics(errors, ts.createCompilerHost({})));
process.exitCode = errors.length > 0 ? 1 : 0;
