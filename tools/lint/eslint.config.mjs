// SPDX-License-Identifier: Apache-2.0
import js from '@eslint/js';
import html from 'eslint-plugin-html';
import globals from 'globals';
import typescript from 'typescript-eslint';

const unusedVariables = ['error', { argsIgnorePattern: '^_', varsIgnorePattern: '^_', ignoreRestSiblings: true }];

export default [
  js.configs.recommended,
  {
    rules: {
      'no-unused-vars': unusedVariables,
      'one-var': ['error', { initialized: 'never' }],
      // Prettier does not wrap comments.
      'max-len': [
        'error',
        { code: 120, ignoreStrings: true, ignoreTemplateLiterals: true, ignoreRegExpLiterals: true },
      ],
    },
  },
  { files: ['**/*.{js,cjs,mjs}'], languageOptions: { globals: globals.node } },
  { files: ['**/*.html'], plugins: { html }, languageOptions: { globals: globals.browser } },
  { files: ['server/api/monitoring/page.js', 'docs/site/tabs.js'], languageOptions: { globals: globals.browser } },
  { files: ['extensions/*/examples/*/stream.js'], languageOptions: { globals: globals.sharedWorker } },
  // Puppeteer runs some functions of this file inside the page.
  { files: ['tests/system/browser/*.js'], languageOptions: { globals: globals.browser } },
  ...typescript.config({
    files: ['**/*.{ts,cts,mts}'],
    extends: [typescript.configs.recommended],
    rules: {
      '@typescript-eslint/no-unused-vars': unusedVariables,
      '@typescript-eslint/no-explicit-any': 'off', // the SDK and the client handle the user's JSON, of any shape
    },
  }),
];
