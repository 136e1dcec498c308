// SPDX-License-Identifier: Apache-2.0
// A Prettier plugin that leaves Markdown tables as they are. Prettier would pad every cell to the width of its column,
// so one long cell would make all rows long, and editing it would change them all.
import { parsers as builtin } from 'prettier/plugins/markdown';

function preserveTables(node, text) {
  if (node.type === 'table') {
    const source = text.slice(node.position.start.offset, node.position.end.offset);
    // Prettier prints HTML verbatim, but adds the indentation of an enclosing list.
    return { type: 'html', value: source.replace(/^ +/gm, ''), position: node.position };
  }

  node.children &&= node.children.map((child) => preserveTables(child, text));
  return node;
}

export const parsers = {
  markdown: {
    ...builtin.markdown,
    parse: async (text, options) => preserveTables(await builtin.markdown.parse(text, options), text),
  },
};
