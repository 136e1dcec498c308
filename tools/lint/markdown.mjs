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

// `./dev bench` rewrites the text between these markers, and its output must pass the format check as it is.
function preserveBenchmarks(root, text) {
  for (const match of text.matchAll(/^<!-- bench: \w+ -->$.*?^<!-- bench: end -->$/gms)) {
    const endOffset = match.index + match[0].length;
    const inside = root.children.filter(
      ({ position }) => position.start.offset >= match.index && position.start.offset < endOffset,
    );
    if (inside.length === 0) continue; // the markers are in a code block

    const position = { start: inside[0].position.start, end: inside.at(-1).position.end };
    root.children.splice(root.children.indexOf(inside[0]), inside.length, { type: 'html', value: match[0], position });
  }
}

export const parsers = {
  markdown: {
    ...builtin.markdown,
    async parse(text, options) {
      const root = await builtin.markdown.parse(text, options);
      preserveBenchmarks(root, text);
      return preserveTables(root, text);
    },
  },
};
