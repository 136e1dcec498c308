// SPDX-License-Identifier: Apache-2.0
// page.js - the script of the dashboard. The build puts it into page.html. The node evaluates health; this file only
// renders status.json (see OverviewResponse in admin.proto) and entities (see docs/http.md).
const POLL_MS = 1000;
const POLL_HIDDEN_MS = 10000;
const SILENT_MS = 4000;
const MISSED_POLLS_MAX = 10;
const RATE_POLLS = 6; // a method's calls per second are averaged over so many answers
const SPANS_S = [60, 120, 300, 600]; // the charts show the shortest span that holds all rows

let overview = null; // the latest status.json
let heardMs = 0; // when it arrived, on the browser's clock
let others = []; // the other shards: each has a number, and an overview or an error
let missedPolls = 0; // consecutive polls in which some shard was missing
let rows = []; // one per second, newest first, so a row's index is its age
let since = 0; // the number of the next row to request
let polls = []; // the time and the methods of the latest answers, oldest first
let pointed = null; // the age of the row under the pointer

// --- elements ---

const byId = (id) => document.getElementById(id);
const isShown = (child) => Boolean(child);

// Strings become text nodes, never markup, because names and messages come from other hosts.
// Falsy children are dropped, so callers can write `condition && element`.
function makeElement(namespace, tag, attributes, ...children) {
  const element = document.createElementNS(namespace, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children.flat().filter(isShown));
  return element;
}

const html = (...args) => makeElement('http://www.w3.org/1999/xhtml', ...args);
const svg = (...args) => makeElement('http://www.w3.org/2000/svg', ...args);
const span = (kind, ...children) => html('span', { class: kind }, ...children);
const dot = (level) => html('span', { class: `dot ${level}`, role: 'img', 'aria-label': level });

function table(titles, bodyRows) {
  const headings = titles.map((title) => html('th', { scope: 'col' }, title));
  const head = html('thead', {}, html('tr', {}, headings));
  return html('table', {}, head, html('tbody', {}, bodyRows));
}

// Give the parent these children, but touch only the differences, so that selection, focus and clicks survive.
function update(parent, ...children) {
  const wanted = children.flat().filter(isShown);
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();

  for (const [i, fresh] of wanted.entries()) {
    const old = parent.childNodes[i];
    if (!old) {
      parent.append(fresh);
    } else if (!old.isEqualNode(fresh)) {
      // Shallow clones compare the tag and the attributes without the children.
      const differsOnlyInside = old.cloneNode().isEqualNode(fresh.cloneNode());
      if (differsOnlyInside) update(old, ...fresh.childNodes);
      else old.replaceWith(fresh);
    }
  }
}

// --- formatting numbers ---

const count = new Intl.NumberFormat('en-US').format;
const shortCount = new Intl.NumberFormat('en-US', { notation: 'compact' }).format;
const clock = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' }).format;
const day = new Intl.DateTimeFormat('en-GB', { day: '2-digit', month: 'short' }).format;

function scaled(value, step, [unit, ...larger]) {
  if (value >= 1000 && larger.length > 0) return scaled(value / step, step, larger);
  return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${unit}`;
}

const bytes = (value) => scaled(value, 1024, ['B', 'KiB', 'MiB', 'GiB', 'TiB']);
const microseconds = (value) => scaled(value, 1000, ['µs', 'ms', 's']);

function duration(ms) {
  const units = [
    [86400e3, 'days'],
    [3600e3, 'h'],
    [60e3, 'min'],
  ];
  const [size, unit] = units.find(([size]) => ms >= 2 * size) ?? [1000, 's'];
  return `${Math.max(0, Math.floor(ms / size))} ${unit}`;
}

// --- showing stored data as it is ---

// A reviver for JSON.parse(). A number that JavaScript would round or respell, such as 1.10, keeps its text.
const keepDigits = (_, value, { source }) =>
  typeof value === 'number' && String(value) !== source ? JSON.rawJSON(source) : value;

// Another reviver. In status.json, only the `value` of a state machine's metric can exceed 53 bits.
const keepMetricDigits = (key, value, context) => (key === 'value' ? BigInt(context?.source ?? value) : value);

// Binary data is kept as a string with one character per byte, as atob() returns it.
const utf8Of = (text) => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join('');
const hexOf = (byte) => byte.charCodeAt(0).toString(16).padStart(2, '0');
const escapeBytes = (binary) => binary.replace(/./gs, (byte) => `\\x${hexOf(byte)}`);

// Characters without a glyph. The two joiners are an ordinary part of emoji and of many scripts.
const INVISIBLE = /(?!\u200c|\u200d)[\p{Cc}\p{Cf}\p{Cs}\p{Zl}\p{Zp}]/gu;
const AMBIGUOUS_BACKSLASH = /\\(?=x[\da-fA-F]{2})/g;

// The node writes a byte that is not UTF-8 as a lone surrogate, from \udc80 to \udcff.
function escapeCharacter(character) {
  if (character.isWellFormed()) return escapeBytes(utf8Of(character));

  const unit = character.charCodeAt(0);
  return unit >= 0xdc80 && unit <= 0xdcff ? escapeBytes(String.fromCharCode(unit & 0xff)) : `\\u${unit.toString(16)}`;
}

// Unprintable bytes are shown as \xHH, which the user can also type into a filter.
const escapeText = (text) => text.replace(AMBIGUOUS_BACKSLASH, escapeBytes).replace(INVISIBLE, escapeCharacter);
const escapeBinary = (binary) => binary.replace(AMBIGUOUS_BACKSLASH, escapeBytes).replace(/[^ -~]/g, escapeBytes);
const jsonText = (value) => JSON.stringify(value)?.replace(INVISIBLE, escapeCharacter);

// A line break stays one, except at the end, where it could not be seen.
const escapeLines = (text) =>
  text
    .split(/\n(?!$)/)
    .map(escapeText)
    .join('\n');

// --- header and cluster health ---

const clusterTitle = () =>
  overview.cluster.name + (overview.application?.shard ? `, shard ${overview.application.shard.number}` : '');

function drawHeader(when) {
  const { machine, machine_version, durability, version, build_commit, backup_ms } = overview.cluster;
  const backup = backup_ms ? `backup ${duration(overview.time_ms - backup_ms)} old` : 'no backup known';

  update(
    byId('header'),
    html('h1', {}, clusterTitle()),
    span('soft', `machine ${machine} ${machine_version}`.trim(), `, durable by ${durability}`, `, ${backup}`),
    span('soft right', `as ${overview.node} ${when}`),
  );
  byId('version').textContent = `lockstep ${version} (${build_commit})`;
}

// Show the cluster's health in the browser tab's icon and title.
function drawTab(level, headline) {
  const colour = getComputedStyle(document.body).getPropertyValue(`--${level === 'info' ? 'soft' : level}`);
  const icon = svg('svg', { viewBox: '-8 -8 16 16' }, svg('circle', { r: 6, fill: colour }));
  const address = 'data:image/svg+xml,' + encodeURIComponent(new XMLSerializer().serializeToString(icon));
  if (byId('icon').href !== address) byId('icon').href = address;

  document.title = [level !== 'ok' && headline, overview && clusterTitle(), 'lockstep'].filter(isShown).join(' · ');
}

function drawHealth(level, headline, ...details) {
  byId('health').className = `card ${level}`;
  update(byId('health'), html('h2', { 'aria-live': 'polite' }, headline), ...details);
  drawTab(level, headline);
}

// Another shard's problems. Missing data, and a version that differs from this shard's, count as problems too.
function problemsOf({ number, overview: shard, error = 'its machine has not started' }) {
  const problems = shard?.application
    ? [...shard.problems]
    : [{ level: 'bad', text: `Its figures are missing: ${error.trim()}.` }];
  if (shard && shard.cluster.machine_sha256 !== overview.cluster.machine_sha256)
    problems.push({
      level: 'warn',
      text: `It runs another version of the machine, ${shard.cluster.machine_version}.`,
      advice: 'Give all shards the same version.',
      command: 'lockstep machine upgrade FILE',
    });

  return problems.map((problem) => ({ ...problem, text: `Shard ${number}: ${problem.text}` }));
}

const worstOf = (levels) => ['bad', 'warn'].find((level) => levels.includes(level));

function problemItem({ level, text, since_ms, advice, command }) {
  const ageMs = overview.time_ms - since_ms;
  return html(
    'li',
    {},
    dot(level),
    html(
      'div',
      {},
      html('p', {}, text, ' ', since_ms && span('soft', ageMs < 1000 ? 'Just now.' : `For ${duration(ageMs)}.`)),
      html('p', {}, advice, ' ', command && html('code', {}, command)),
    ),
  );
}

// --- nodes ---

// A problem with one of a column's codes gives the cell its colour.
const COLUMNS = [
  { title: 'Log', codes: ['apply_lag_high'], show: logWords },
  { title: 'State', codes: ['state_diverged'], show: stateWords },
  { title: 'Disk', codes: ['disk_space'], show: diskWords },
  { title: 'Memory', show: (node) => node.memory_bytes > 0 && [bytes(node.memory_bytes), span('narrow', ' RAM')] },
  {
    title: 'Running',
    show: (node) => node.started_ms > 0 && [span('narrow', 'up '), duration(overview.time_ms - node.started_ms)],
  },
];

function logWords(node) {
  if (node.role === 'starting' || !overview.cluster.leader) return ''; // there is nothing to compare
  return node.apply_lag_us >= 1e6 ? `${duration(node.apply_lag_us / 1000)} behind` : 'up to date';
}

function stateWords(node) {
  if (node.role === 'starting') return '';
  if (overview.nodes.length === 1) return 'only replica';
  return node.same ? 'same state' : 'differs';
}

function diskWords(node, problem) {
  if (problem?.code === 'disk_space' && problem.level === 'bad') return [span('narrow', 'disk '), 'full'];
  return node.disk_total_bytes > 0 && `${bytes(node.disk_free_bytes)} free`;
}

// The URL comes from another node, so allow only http and https, and never javascript: links.
function pageLink(node, text) {
  return /^https?:\/\//.test(node.page)
    ? html('a', { href: node.page, title: `The page of ${node.name}` }, text)
    : text;
}

function roleCell(node) {
  const leads = node.name === overview.cluster.leader;
  const role = node.member === 'learner' ? node.member : node.role;
  return html(
    'td',
    { class: node.state && node.level },
    leads && [span('leader', 'leader'), ' '],
    node.state || (!leads && role),
  );
}

function figureCell(node, { codes = [], show }) {
  const problem = overview.problems.find((problem) => problem.node === node.name && codes.includes(problem.code));
  return html('td', { class: problem?.level ?? '' }, node.reachable && show(node, problem));
}

function nodeRow(node) {
  const address = node.name === overview.node ? `${node.client}, this page` : pageLink(node, node.client);
  return html(
    'tr',
    {},
    html('th', { scope: 'row' }, html('b', {}, node.name), ' ', span('soft', address)),
    roleCell(node),
    COLUMNS.map((column) => figureCell(node, column)),
  );
}

function drawNodes() {
  const titles = ['Node', 'Role', ...COLUMNS.map((column) => column.title)];
  update(byId('nodes'), table(titles, overview.nodes.map(nodeRow)));
}

// --- the application ---

const allShards = () => [overview, ...others.map((other) => other.overview)].filter((shard) => shard?.application);

// The worst level among the shards' problems with one of these codes, or ''.
function levelIn(shards, ...codes) {
  const problems = shards.flatMap((shard) => shard.problems).filter((problem) => codes.includes(problem.code));
  return worstOf(problems.map(({ level }) => level)) ?? '';
}

function mergeByName(items) {
  const merged = new Map();
  for (const item of items) {
    const earlier = merged.get(item.name);
    merged.set(item.name, earlier ? sum(earlier, item) : item);
  }
  return [...merged.values()];
}

// Recursively add up the statistics of two shards.
function sum(a, b, field) {
  if (field === 'oldest_ms') return Math.min(a || b, b || a); // a timestamp, where 0 means none
  if (typeof a === 'number') return a + b;
  if (Array.isArray(a)) return mergeByName([...a, ...b]);
  if (a && b && typeof a === 'object') {
    return Object.fromEntries(Object.keys(a).map((key) => [key, sum(a[key], b[key], key)]));
  }
  return a || b;
}

const wholeApplication = () =>
  allShards()
    .map(({ application: { shard, ...figures } }) => figures)
    .reduce((a, b) => sum(a, b));

const cell = (level, text, unit) =>
  html('td', { class: level || '' }, text, text && unit && span('narrow', ` ${unit}`));

function listing(titles, items, cells) {
  if (items.length === 0) return null;

  const row = (item) => html('tr', {}, html('th', { scope: 'row' }, html('b', {}, item.name)), cells(item));
  return html('div', {}, table(titles, items.map(row)));
}

const queueCells = ({ jobs, waiting, oldest_ms, stuck, failed }) => [
  cell('', count(jobs), 'open'),
  cell('', count(waiting), 'waiting'),
  cell(stuck && 'warn', jobs > 0 && duration(overview.time_ms - oldest_ms), 'old'),
  cell(failed > 0 && 'warn', count(failed), 'failed'),
];

const typeCells = ({ entities, stopped, phases }) => [
  cell('', count(entities), 'entities'),
  cell(stopped > 0 && 'warn', count(stopped), 'stopped'),
  cell(
    '',
    phases
      .filter((phase) => phase.entities > 0)
      .map((phase) => `${count(phase.entities)}\u00a0${phase.name}`)
      .join(', '),
  ),
];

// A node knows only the client addresses of other shards. With TLS, a browser needs the monitor port instead, so
// assume the same offset between the two ports as on this node.
function shardPage(endpoint, { tls_required }) {
  const portOf = (address) => Number(/:(\d+)\/?$/.exec(address)?.[1]);
  const { page, client } = overview.nodes.find((node) => node.name === overview.node) ?? {};
  if (!tls_required || !page?.startsWith('http:')) return `${tls_required ? 'https' : 'http'}://${endpoint}/`;

  const monitorPort = portOf(endpoint) + portOf(page) - portOf(client);
  return `http://${endpoint.replace(/\d+$/, monitorPort)}/`;
}

function drawShards() {
  const shard = overview.application?.shard;
  if (!shard) return update(byId('shards'));

  const overviewOf = (number) =>
    number === shard.number ? overview : others.find((other) => other.number === number)?.overview;
  const links = ({ number, endpoints }) =>
    endpoints
      .split(',')
      .flatMap((endpoint) => [
        pageLink({ page: shardPage(endpoint, shard), name: `a node of shard ${number}` }, endpoint),
        ' ',
      ]);

  update(
    byId('shards'),
    html(
      'header',
      {},
      html('h2', {}, 'Shards'),
      span(levelIn([overview], 'shard_fenced', 'shard_rejoining'), `Shard ${shard.number} is ${shard.mode}`),
      span((shard.moves > 0 && levelIn([overview], 'shard_stuck')) || 'soft', `Moving buckets: ${count(shard.moves)}`),
      span(
        (shard.outbox_messages > 0 && levelIn([overview], 'shard_stuck')) || 'soft',
        `Messages for other shards: ${count(shard.outbox_messages)}`,
      ),
      span('soft right', 'The load of all: ', html('code', {}, 'lockstep shard list')),
    ),
    listing(
      ['Shard', 'Buckets', 'Version', 'Health', 'Pages'],
      shard.map.map((row) => ({ ...overviewOf(row.number), ...row, name: `Shard ${row.number}` })),
      (row) => [
        cell('', count(row.buckets), 'buckets'),
        cell('', row.cluster?.machine_version),
        cell(row.health?.level, row.health?.text ?? 'unknown'),
        html('td', {}, row.number === shard.number ? span('soft', 'this shard') : links(row)),
      ],
    ),
    shard.shards > shard.map.length && html('p', { class: 'soft' }, `${count(shard.shards - shard.map.length)} more`),
  );
}

const backfillBar = ({ name, done, total, stopped, needs_space }) => [
  html(
    'header',
    {},
    html('h2', {}, `Backfill of ${name}`),
    span('', `${count(done)} of ${count(total)} rows`),
    needs_space && span('warn', 'Waiting for a higher quota'),
    stopped && span('warn', 'Stopped: ', html('code', {}, 'lockstep dead-letters')),
  ),
  html('progress', { class: stopped ? 'warn' : 'second', value: done, max: total, 'aria-label': name }),
];

function drawApplication() {
  if (!overview.application) return update(byId('application'));

  const {
    bytes: used,
    quota_bytes,
    managed,
    keys,
    dead_letters,
    waiting_messages,
    queues,
    queues_left_out,
    types,
    backfills = [],
  } = wholeApplication();
  const shards = overview.application.shard?.shards ?? 1;
  const counted = allShards().length;
  const quotaLevel = levelIn(allShards(), 'quota');

  update(
    byId('application'),
    html(
      'header',
      {},
      html('h2', {}, counted < shards ? `Application, in ${counted} of ${count(shards)} shards` : 'Application'),
      span(quotaLevel, `${bytes(used)} of a quota of ${bytes(quota_bytes)}`),
      managed && span('soft', `Keys: ${count(keys)}`),
      (!managed || dead_letters > 0) &&
        span(levelIn(allShards(), 'dead_letters') || 'soft', `Dead letters: ${count(dead_letters)}`),
      !managed &&
        span(levelIn(allShards(), 'messages_stuck') || 'soft', `Waiting messages: ${count(waiting_messages)}`),
    ),
    html('progress', {
      class: quotaLevel || 'first',
      value: used,
      max: quota_bytes,
      'aria-label': 'Use of the quota',
    }),
    backfills.flatMap(backfillBar),
    listing(['Queue', 'Open jobs', 'Waiting', 'Oldest job', 'Failed jobs'], queues, queueCells),
    queues_left_out > 0 &&
      html('p', { class: 'soft' }, `${count(queues_left_out)} more: `, html('code', {}, 'lockstep jobs')),
    listing(['Type', 'Entities', 'Stopped', 'Phases'], types, typeCells),
  );
}

// --- calls by method, faults and slow calls ---

const UNNAMED_NOTE =
  '?: A call gets its name when it runs. ' +
  'If lockstep rejects it, or if it expires, it counts under apply, query or its gRPC path.';

const callsOf = (method) => (method ? method.ok + method.rejected + method.faulted : 0);

function rateWords(method) {
  const [oldest] = polls;
  const before = oldest.methods.find(({ name, kind }) => name === method.name && kind === method.kind);
  const rate = (1000 * (callsOf(method) - callsOf(before))) / (overview.time_ms - oldest.time_ms);

  // There is no rate after the first answer, nor just after the node has restarted.
  return rate >= 0 && count(rate.toFixed(rate < 10 ? 1 : 0));
}

// lockstep knows a call by its gRPC path, or as `apply` or `query`. Any other name is given only when the call runs.
const isNamedByMachine = ({ name }) => !name.startsWith('/') && name !== 'apply' && name !== 'query';

// Whether calls of this method may count in another row, because they were rejected or expired without its name.
const lacksUnnamed = (method, methods, column) =>
  isNamedByMachine(method) && methods.some((other) => other.kind === method.kind && other[column] > 0);

const lowerBound = (calls) => (calls > 0 ? `${count(calls)}+?` : '?');

function methodRow(method, methods, totalUs) {
  const countIn = (column, calls) => (lacksUnnamed(method, methods, column) ? lowerBound(calls) : count(calls));
  const { name, kind, ok, rejected, rejected_by_node, expired, faulted, spent_us } = method;
  const runs = callsOf(method) - rejected_by_node;
  const byNode = rejected_by_node > 0 && html('small', {}, `${count(rejected_by_node)} by lockstep`);
  const share = spent_us / (totalUs || 1);
  return html(
    'tr',
    {},
    html('th', { scope: 'row' }, html('b', {}, name), ' ', span('soft', kind)),
    cell('', rateWords(method), 'per second'),
    cell('', count(ok), 'ok'),
    html(
      'td',
      { class: rejected === 0 ? 'info' : '' },
      countIn('rejected_by_node', rejected),
      span('narrow', ' rejected'),
      byNode,
    ),
    cell(expired === 0 ? 'info' : 'warn', countIn('expired', expired), 'expired'),
    cell(faulted === 0 ? 'info' : 'bad', count(faulted), 'faulted'),
    cell('', runs > 0 && microseconds(spent_us / runs), 'each'),
    html(
      'td',
      { title: microseconds(spent_us) },
      `${Math.round(100 * share)}%`,
      html('progress', { class: 'first', value: share, 'aria-label': 'Share of time' }),
    ),
  );
}

function drawMethods(methods) {
  polls = [...polls, { time_ms: overview.time_ms, methods }].slice(-RATE_POLLS);
  if (methods.length === 0) return update(byId('methods'));

  const titles = ['Method', 'Per second', 'OK', 'Rejected', 'Expired', 'Faulted', 'Mean time', 'Share of time'];
  const totalUs = methods.reduce((total, method) => total + method.spent_us, 0);
  const methodRows = methods.map((method) => methodRow(method, methods, totalUs));
  const hasUnknown = methods.some(
    (method) => lacksUnnamed(method, methods, 'rejected_by_node') || lacksUnnamed(method, methods, 'expired'),
  );
  update(
    byId('methods'),
    html('header', {}, html('h2', {}, 'Methods'), span('soft', `Calls on ${overview.node} since it started`)),
    html('div', {}, table(titles, methodRows)),
    hasUnknown && html('p', { class: 'soft' }, UNNAMED_NOTE),
  );
}

function replayCommand(position) {
  // The command is pasted into a shell, so leave out an address with any unusual character.
  const { client = '' } = overview.nodes.find((node) => node.name === overview.node) ?? {};
  const words = ['lockstep machine replay', /^[\w.:[\]-]+$/.test(client) && client];
  if (overview.application?.shard) words.push(`--shard ${overview.application.shard.number}`);

  return [...words, `--before ${position}`].filter(isShown).join(' ');
}

function replayHint({ node, position, replayable }) {
  if (node) return span('soft right', `on ${node}, after position ${position}`);
  if (replayable) return span('right', html('code', {}, replayCommand(position)));

  return span('soft right', `at position ${position}; only a continuous backup can replay it`);
}

function callParts(call) {
  const { method, kind, position, last_position, time_ms, count: times, text, spent_us } = call;
  const [message, ...frames] = text.split('\n');
  return [
    html(
      'header',
      {},
      html('b', {}, method),
      span('soft', `${kind}, ${duration(overview.time_ms - time_ms)} ago`),
      times > 1 && span('', `${count(times)} times`),
      spent_us > 0 && span('warn', microseconds(spent_us)),
      last_position > position && span('soft', `for positions ${position} to ${last_position}`),
      replayHint(call),
    ),
    text &&
      html(
        'pre',
        {},
        span('bad', message),
        frames.map((frame) => `\n${frame}`),
      ),
  ];
}

const callOfItem = new WeakMap();
const isSameCall = (a, b) =>
  ['method', 'kind', 'node', 'position', 'count', 'spent_us'].every((field) => a[field] === b[field]);

// Each call keeps its item, and new calls go on top. So the text that the user is copying never changes. Its item stays
// for as long as it is selected, even if the node no longer lists that call.
function updateCallItems(list, calls) {
  const selection = getSelection();
  const unlisted = [...calls];

  for (const item of [...list.children]) {
    const i = unlisted.findIndex((call) => isSameCall(call, callOfItem.get(item)));
    if (i >= 0) callOfItem.set(item, ...unlisted.splice(i, 1));
    else if (selection.isCollapsed || !selection.containsNode(item, true)) item.remove();
  }

  for (const call of unlisted.reverse()) {
    list.prepend(html('li', {}));
    callOfItem.set(list.firstChild, call);
  }

  for (const item of list.children) update(item, callParts(callOfItem.get(item)));
}

function drawCallList(id, title, note, calls) {
  const card = byId(id);
  if (calls.length === 0) return update(card);
  if (!card.hasChildNodes()) card.append(html('header', {}), html('ol', {}));

  update(card.firstChild, html('h2', {}, title), span('soft', note));
  updateCallItems(card.lastChild, calls);
}

function drawMachineMetrics(metrics) {
  if (metrics.length === 0) return update(byId('metrics'));

  const metricRow = ({ name, type, value }) =>
    html('tr', {}, html('th', { scope: 'row' }, html('b', {}, name), ' ', span('soft', type)), cell('', count(value)));
  update(
    byId('metrics'),
    html('header', {}, html('h2', {}, 'Metrics'), span('soft', `Set by the state machine on ${overview.node}`)),
    html('div', {}, table(['Metric', 'Value'], metrics.map(metricRow))),
  );
}

function drawCalls({ methods, faults, slow, has_texts }) {
  const withheld = ['Their texts need the permissions read and operate: ', html('code', {}, 'lockstep machine calls')];

  drawMethods(methods);
  drawCallList('faults', 'Latest faults', has_texts ? 'On all nodes' : withheld, faults);
  drawCallList('slow', 'Slow calls', '50 ms or more', slow);
}

// --- the phases of a type, as a graph in layers. Source: Sugiyama, Tagawa and Toda, 1981 ---

const ANY = 'any phase'; // no name has a space
const LINE_PX = 16;
const GAP_PX = 16;
const CURVE_PX = 24;
const COUNT_PX = 44;
const ORDER_ROUNDS = 8;
const STRAIGHTEN_ROUNDS = 200;

const ruler = html('canvas', {}).getContext('2d');
function textWidth(text, font = '12px') {
  ruler.font = `${font} system-ui, sans-serif`;
  return ruler.measureText(text).width;
}

function period(ms) {
  const units = [
    [86400e3, 'd'],
    [3600e3, 'h'],
    [60e3, 'min'],
    [1000, 's'],
  ];
  const [size, unit] = units.find(([size]) => ms % size === 0) ?? [1, 'ms'];
  return `${ms / size} ${unit}`;
}

function ruleWords({ kind, message, after_ms }) {
  if (kind === 'timer') return after_ms > 0 ? `after ${period(after_ms)}` : 'at a set time';
  return { return: `returned ${message}`, query: `query ${message}`, fault: 'fault' }[kind] ?? message;
}

// A vertex is a phase's box, an arrow's label, or a place where an arrow passes a layer. Its x is its middle.
function makeVertex(layer, rules = []) {
  const width = Math.max(0, ...rules.map((rule) => textWidth(ruleWords(rule))));
  return { layer, rules, x: 0, width, height: rules.length * LINE_PX, above: [], below: [] };
}

// Phases are usually declared in lifecycle order, so each one goes below the earlier phases that it is linked with.
// Boxes occupy the even layers, and labels the odd ones. A rule that keeps the phase is listed inside the box.
function makeGraph({ phases, rules }) {
  const between = (from, to) => rules.filter((rule) => (rule.phase ?? ANY) === from && (rule.next ?? from) === to);
  const boxes = [];
  const arrows = [];

  for (const name of rules.some((rule) => !rule.phase) ? [...phases, ANY] : phases) {
    const links = boxes
      .flatMap((upper) => [
        { upper, rules: between(upper.name, name) },
        { upper, rules: between(name, upper.name), rises: true },
      ])
      .filter((link) => link.rules.length > 0);

    // A phase without links goes below the previous phase.
    const uppers = links.length > 0 ? links.map((link) => link.upper) : boxes.slice(-1);
    const boxLayer = Math.max(-2, ...uppers.map((upper) => upper.layer)) + 2;
    const box = { name, ...makeVertex(boxLayer, between(name, name)) };
    box.width = Math.max(box.width, textWidth(name, '600 13px') + (name === ANY ? 0 : COUNT_PX)) + 20;
    box.height += box.rules.length > 0 ? 36 : 30;
    boxes.push(box);

    // An arrow has a vertex in every layer that it crosses, which keeps it clear of boxes. The label is next to its
    // source.
    for (const { upper, rules, rises } of links) {
      const vertices = [upper];
      const labelled = rises ? box.layer - 1 : upper.layer + 1;
      for (let layer = upper.layer + 1; layer <= box.layer; layer++) {
        const vertex = layer === box.layer ? box : makeVertex(layer, layer === labelled ? rules : []);
        vertex.above.push(vertices.at(-1));
        vertices.at(-1).below.push(vertex);
        vertices.push(vertex);
      }
      arrows.push({ vertices, rules, rises, from: rises ? name : upper.name });
    }
  }
  return { boxes, arrows };
}

const middleOf = (vertices) => vertices.reduce((sum, vertex) => sum + vertex.x, 0) / vertices.length;

// Separate overlapping vertices. Averaging a push to the right and a push to the left keeps the layer centred.
function spread(vertices) {
  const distance = (i) => (vertices[i - 1].width + vertices[i].width) / 2 + GAP_PX;
  const right = vertices.map((vertex) => vertex.x);
  const left = [...right];

  for (let i = 1; i < vertices.length; i++) right[i] = Math.max(right[i], right[i - 1] + distance(i));
  for (let i = vertices.length - 1; i > 0; i--) left[i - 1] = Math.min(left[i - 1], left[i] - distance(i));

  for (const [i, vertex] of vertices.entries()) vertex.x = (left[i] + right[i]) / 2;
}

// Reduce crossings by sorting each layer by the mean position of its neighbours on one side (the barycentre
// method).
function orderLayers(layers, side) {
  for (const layer of layers) {
    for (const vertex of layer) if (vertex[side].length > 0) vertex.x = middleOf(vertex[side]);
    spread(layer.sort((a, b) => a.x - b.x));
  }
}

// Make each arrow vertical. With `pulls`, also draw arrows and their boxes together, and boxes towards the centre.
function straighten({ boxes, arrows }, layers, pulls) {
  for (const { vertices } of arrows) {
    const inner = vertices.slice(1, -1);
    const x = middleOf(pulls ? vertices : inner);
    for (const vertex of inner) vertex.x = x;
  }
  if (pulls) for (const box of boxes) box.x = middleOf([...box.above, ...box.below, { x: 0 }]);
  layers.forEach(spread);
}

function placeGraph(graph) {
  const vertices = [...new Set([...graph.boxes, ...graph.arrows.flatMap((arrow) => arrow.vertices)])];
  const byNumber = [];
  for (const vertex of vertices) {
    byNumber[vertex.layer] ??= [];
    byNumber[vertex.layer].push(vertex);
  }
  const layers = byNumber.filter(isShown);

  // Horizontal placement: settle the order within each layer first, and then the positions.
  for (let round = 0; round < ORDER_ROUNDS; round++) {
    orderLayers(layers, 'above');
    orderLayers(layers.toReversed(), 'below');
  }
  for (let round = 0; round < STRAIGHTEN_ROUNDS; round++) straighten(graph, layers, round < STRAIGHTEN_ROUNDS / 4);

  // Vertical placement: each layer is as tall as its tallest vertex.
  let top = 28; // below the mark of the first phase
  for (const layer of layers) {
    const bottom = top + Math.max(...layer.map((vertex) => vertex.height));
    for (const vertex of layer) Object.assign(vertex, { top, bottom });
    top = bottom + CURVE_PX;
  }

  const left = Math.min(...layers.map(([vertex]) => vertex.x - vertex.width / 2)) - 4;
  const right = Math.max(...layers.map((layer) => layer.at(-1).x + layer.at(-1).width / 2)) + 4;
  return { ...graph, left, width: Math.ceil(right - left), height: top - CURVE_PX + 4 };
}

// Where the arrow to a neighbour meets a box. The arrows of one side keep their order, and share the box's width.
function portX(box, side, neighbour) {
  const order = side.toSorted((a, b) => a.x - b.x);
  const step = Math.min(12, (box.width - 20) / side.length);
  const i = order.indexOf(neighbour);
  const edge = box.width / 2 - 12;
  return Math.max(box.x - edge + i * step, Math.min(neighbour.x, box.x + edge - (side.length - 1 - i) * step));
}

const arrowHead = (x, y, rises) => svg('path', { class: 'head', d: `M${x} ${y}l-3.5 ${rises ? 7 : -7}h7z` });
const ruleLines = (rules, anchor, x, top) =>
  rules.map((rule, i) =>
    label(anchor, { class: rule.internal ? 'internal' : '', x, y: top + 12 + i * LINE_PX }, ruleWords(rule)),
  );

function arrowShape({ vertices, rules, rises, from }, current) {
  const upper = vertices[0];
  const lower = vertices.at(-1);
  const labelled = vertices.at(rises ? -2 : 1);

  const xs = vertices
    .map((vertex) => vertex.x)
    .with(0, portX(upper, upper.below, vertices[1]))
    .with(-1, portX(lower, lower.above, vertices.at(-2)));
  const curves = vertices
    .slice(1)
    .map(({ top }, i) => `V${vertices[i].bottom}C${xs[i]} ${top - 9} ${xs[i + 1]} ${top - 15} ${xs[i + 1]} ${top}`);
  const start = upper.top + upper.height;
  const { x, top, width, height } = labelled;

  return svg(
    'g',
    { class: `arrow ${from === current ? 'first' : ''}` },
    svg('title', {}, `${from} to ${(rises ? upper : lower).name}: ${rules.map(ruleWords).join(', ')}`),
    svg('path', {
      class: rules.every((rule) => rule.kind === 'timer') ? 'dashed' : '',
      d: `M${xs[0]} ${start}${curves.join('')}`,
    }),
    rises ? arrowHead(xs[0], start, true) : arrowHead(xs.at(-1), lower.top),
    svg('rect', { x: x - width / 2, y: top, width, height }),
    ruleLines(rules, 'middle', x, top),
  );
}

function boxShape({ name, rules, x, top, width, height }, entities, current) {
  const left = x - width / 2;
  return svg(
    'g',
    { class: `phase ${name === current ? 'first' : ''}` },
    entities >= 0 && svg('title', {}, `${name}: ${count(entities)} in this phase`),
    svg('rect', { class: name === ANY ? 'dashed' : '', x: left, y: top, width, height, rx: 7 }),
    label('start', { class: 'name', x: left + 10, y: top + 20 }, name),
    entities >= 0 && label('end', { class: 'soft', x: left + width - 10, y: top + 20 }, shortCount(entities)),
    ruleLines(rules, 'start', left + 10, top + 28),
  );
}

function drawPhases(graph, type, current) {
  if (!graph) return update(byId('phases'));

  const { boxes, arrows, left, width, height } = graph;
  const [{ x, top }] = boxes;
  const entitiesIn = (name) => type.phases.find((phase) => phase.name === name)?.entities;
  const hasInternal = [...boxes, ...arrows].some(({ rules }) => rules.some((rule) => rule.internal));

  // Below this scale the text is unreadable, so the diagram scrolls instead.
  byId('phases').style.setProperty('--least-width', `${0.7 * width}px`);
  update(
    byId('phases'),
    html(
      'div',
      {},
      svg(
        'svg',
        { viewBox: `${left} 0 ${width} ${height}`, width, height, 'aria-label': `The phases of ${type.name}` },
        svg('g', {}, svg('circle', { cx: x, cy: 5, r: 4 }), svg('path', { d: `M${x} 5V${top}` }), arrowHead(x, top)),
        arrows.map((arrow) => arrowShape(arrow, current)),
        boxes.map((box) => boxShape(box, entitiesIn(box.name), current)),
      ),
    ),
    html(
      'p',
      { class: 'soft' },
      'A box counts its entities, and lists the rules that keep the phase.',
      hasInternal && ' Messages in italics are not for clients.',
      boxes.length > 1 && ' A phase that a handler chooses has no arrow.',
    ),
  );
}

// --- looking up an entity; the URL fragment holds the selection, so it can be shared as a link ---

let chosen = {}; // the type and the key that the user wants, and the node's answers about them

// Returns { value } or { why }. A result with isFinal is not requested again, and one with isOutage may soon change.
async function read(path, things = 'Entities') {
  try {
    const answer = await fetch(`v1/${path}`, { signal: AbortSignal.timeout(SILENT_MS) });
    if (answer.ok) return { value: JSON.parse(await answer.text(), keepDigits) };

    // The monitor port has no /v1 paths, and answers with a plain-text 404.
    const isJson = answer.headers.get('content-type')?.includes('json');
    if (!isJson && answer.status === 404) {
      const why = `This port shows only figures. ${things} are shown on the client port, to those who may read them.`;
      return { why, isFinal: true };
    }

    const why = isJson ? (await answer.json()).message : await answer.text();
    if (answer.status === 403)
      return { why: `${things} are shown only to those who may read them: ${why}`, isFinal: true };
    return { why, isFinal: answer.status === 400, isOutage: [429, 502, 503, 504].includes(answer.status) };
  } catch {
    return { why: 'No answer has come. A read needs this node and a leader.', isOutage: true };
  }
}

async function readGraph(type) {
  const { value, ...failure } = await read(`openapi.json?type=${encodeURIComponent(type)}`);
  return value ? { value: placeGraph(makeGraph(value['x-lockstep-types'][type])), isFinal: true } : failure;
}

function readEntity(type, key) {
  // Browsers resolve the path segments "." and "..", even if they are percent-encoded.
  if (/^\.\.?$/.test(key)) return { why: 'A browser cannot ask for this key. Use lockstep show.', isFinal: true };
  return read(`entities/${encodeURIComponent(type)}/${encodeURIComponent(key)}`);
}

function valueShape(value) {
  if (JSON.isRawJSON(value)) return value.rawJSON;
  if (value.length === 0) return span('soft', 'empty');
  if (Array.isArray(value))
    return value.flatMap((item) =>
      typeof item === 'object' && !JSON.isRawJSON(item) ? valueShape(item) : [html('code', {}, valueShape(item)), ' '],
    );
  return typeof value === 'object' ? definitions(value, valueShape) : escapeText(String(value));
}

const definitions = (object, show = (value) => value) =>
  html(
    'dl',
    {},
    Object.entries(object).flatMap(([name, value]) => [html('dt', {}, name), html('dd', {}, show(value))]),
  );

function timerWords(timer) {
  if (!timer) return span('soft', 'none');
  const dueMs = Date.parse(timer);
  const leftMs = dueMs - overview.time_ms;
  return [leftMs > 0 ? `in ${duration(leftMs)}` : 'due', span('soft', `, at ${day(dueMs)} ${clock(dueMs)}`)];
}

function entityDetails({ type, key, phase, stopped, timer, record }) {
  const summary = {
    Phase: [html('b', { class: 'first' }, phase), stopped && html('b', { class: 'warn' }, ', stopped after a fault')],
    Timer: timerWords(timer),
  };
  return [html('h3', {}, `${type}/${escapeText(key)}`), definitions(summary), definitions(record, valueShape)];
}

function drawEntities() {
  const { type, key, graph, entity } = chosen;
  const { value } = entity ?? {};
  const hint = key ? 'Looking…' : `Enter a key to see the phase, the timer and the record of one ${type.name}.`;

  if (value) update(byId('entity'), entityDetails(value));
  else update(byId('entity'), html('p', { class: 'soft' }, entity?.why ?? graph?.why ?? hint));
  drawPhases(graph?.value, type, value?.phase);
}

// Refresh the selected entity, after every poll and whenever the selection changes.
async function followEntities() {
  const types = overview?.application ? wholeApplication().types : [];
  const wanted = new URLSearchParams(location.hash.slice(1));
  byId('entities').hidden = types.length === 0;
  if (types.length === 0) return;

  const type = types.find((type) => type.name === wanted.get('type')) ?? types[0];
  const key = (type.name === wanted.get('type') && wanted.get('key')) || '';
  const schema = `${type.name} ${overview.cluster.machine_version}`;
  update(
    byId('type'),
    types.map(({ name }) => html('option', { value: name }, name)),
  );

  // A new selection gets a new object, so that a late response can change only the abandoned one.
  if (schema !== chosen.schema || key !== chosen.key) {
    chosen = { schema, key, graph: schema === chosen.schema ? chosen.graph : null };
    byId('type').value = type.name;
    byId('key').value = key;
  }
  const choice = Object.assign(chosen, { type });
  drawEntities();

  if (choice.isAsking) return;
  choice.isAsking = true;
  if (!choice.graph?.isFinal) choice.graph = await readGraph(type.name);
  if (key && !choice.entity?.isFinal) choice.entity = await readEntity(type.name, key);
  choice.isAsking = false;
  drawEntities();
}

function selectInUrl(selection) {
  const others = Object.fromEntries(new URLSearchParams(location.hash.slice(1)));
  location.hash = new URLSearchParams({ ...others, ...selection });
}

function onLookUp(event) {
  event.preventDefault();
  selectInUrl({ type: byId('type').value, key: byId('key').value });
  followEntities();
}

// --- browsing tables, entities and raw keys. Reads are audited, so a page is read only when the user asks ---

const PAGE_ROWS = 25;
const FIELD_COLUMNS_MAX = 24;
const EMPTY_PAGES_MAX = 20;
const CONTENTS = 'The contents of the state';

// A source has an id, a label, a hint for its filter, the titles of its fixed columns, and readPage(filter, cursor).
// That returns a failure of read(), or { items, next }.
// An item has the fixed cells, and may have fields or an error.
let sources = [];
let browsed = {}; // the selection, the cursors of the pages up to the current one, that page, fieldNames and isReading

// Keys, ids and values can have any bytes. The node sends them as NAME if they are UTF-8, and otherwise as NAME_base64.
const binaryOf = (object, name) => (name in object ? utf8Of(object[name]) : atob(object[`${name}_base64`]));
const escaped = (object, name) => (name in object ? escapeText(object[name]) : escapeBinary(binaryOf(object, name)));
const inUrl = (binary) => binary.replace(/[^\w/.-]/g, (byte) => `%${hexOf(byte)}`);

// The node sends only the beginning of a long value, which can end inside a character.
function pairValueText(pair) {
  const binary = binaryOf(pair, 'value');
  if (binary.length === pair.size) return escaped(pair, 'value');

  const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });
  const beginning = Uint8Array.from(binary, (byte) => byte.charCodeAt(0));
  try {
    return `${escapeText(decoder.decode(beginning, { stream: true }))}…`;
  } catch {
    return `${escapeBinary(binary)}…`;
  }
}

const unescaped = (text) =>
  utf8Of(text).replace(/\\x([\da-fA-F]{2})/g, (_, digits) => String.fromCharCode(parseInt(digits, 16)));

// The state machine prints every field of a protobuf message if `flat` is set, so all rows have the same ones.
async function readRows({ name, type }, query) {
  const path = `state/rows?table=${inUrl(utf8Of(name))}${type ? '&flat=true' : ''}&${query}&count=${PAGE_ROWS}`;
  const { value, ...failure } = await read(path, CONTENTS);
  if (!value) return failure;

  const itemOf = (row) => ({
    cells: [row.tuple ? escapeText(row.tuple) : escaped(row, 'id')],
    fields: row.row,
    error: row.error,
  });
  return { items: value.rows.map(itemOf), next: value.more && (value.next ?? binaryOf(value.rows.at(-1), 'id')) };
}

// A filter that begins like a tuple selects the ids with these first parts.
function idParameter({ seeks_prefix }, filter) {
  if (seeks_prefix && filter.startsWith('\\(')) return `equal=${inUrl(unescaped(filter))}`;
  return `${seeks_prefix ? 'prefix' : 'id'}=${inUrl(unescaped(filter))}`;
}

const tableSource = (summary) => ({
  id: `table/${summary.name}`,
  label: summary.uncounted ? summary.name : `${summary.name} (${count(summary.rows)})`,
  hint: summary.seeks_prefix ? 'Id prefix' : 'Id',
  titles: ['Id'],
  readPage: (filter, after) => readRows(summary, `${idParameter(summary, filter)}&after_base64=${btoa(after)}`),
});

const indexSource = (summary, index) => ({
  id: `index/${summary.name}/${index}`,
  label: `${summary.name} by ${index}`,
  hint: 'Key: ada, 7 or ["ada",7]',
  titles: ['Id'],
  readPage(key, token) {
    const equal = key ? `&equal=${inUrl(unescaped(key))}` : '';
    return readRows(summary, `index=${inUrl(utf8Of(index))}${equal}&after=${inUrl(token)}`);
  },
});

const sourcesOfTable = (summary) => [
  tableSource(summary),
  ...(summary.indexes ?? []).map((index) => indexSource(summary, index)),
];

const KEY_SOURCE = {
  id: 'keys',
  label: 'Raw keys',
  hint: 'Key prefix',
  titles: ['Key', 'Value', 'Size'],
  async readPage(prefix, after) {
    const query = `prefix=${inUrl(unescaped(prefix))}&after_base64=${btoa(after)}`;
    const { value, ...failure } = await read(`state/keys?${query}&count=${PAGE_ROWS}`, CONTENTS);
    if (!value) return failure;

    const items = value.pairs.map((pair) => ({ cells: [escaped(pair, 'key'), pairValueText(pair), bytes(pair.size)] }));
    return { items, next: value.left > 0 && binaryOf(value.pairs.at(-1), 'key') };
  },
};

const entitySource = ({ name, entities }) => ({
  id: `type/${name}`,
  label: `${name} (${count(entities)})`,
  hint: 'Key prefix',
  titles: ['Key', 'Phase'],
  async readPage(prefix, cursor) {
    const page = { items: [], next: cursor };

    // The node limits its work per request, so it can return empty pages before the end.
    for (let tries = 0; tries < EMPTY_PAGES_MAX && page.items.length === 0 && page.next !== null; tries++) {
      const query = `prefix=${inUrl(unescaped(prefix))}&page=${encodeURIComponent(page.next)}`;
      const { value, ...failure } = await read(`entities/${encodeURIComponent(name)}?${query}&count=${PAGE_ROWS}`);
      if (!value) return failure;

      page.next = value.next;
      page.items = value.entities.map((entity) => ({
        cells: [escaped(entity, 'key'), entity.stopped ? `${entity.phase}, stopped` : entity.phase],
        fields: entity.record,
      }));
    }
    return page;
  },
});

// Returns { value }, or a failure of read().
async function readSources() {
  if (!overview.application.managed) return { value: wholeApplication().types.map(entitySource) };

  const { value, ...failure } = await read('state/tables', CONTENTS);
  return value ? { value: [...value.tables.flatMap(sourcesOfTable), KEY_SOURCE] } : failure;
}

// TypeScript's dates and bigints are shown without their tags.
function fieldText(value) {
  const isTag = value && typeof value === 'object' && Object.keys(value).length === 1;
  const text = isTag ? (value.$date ?? value.$bigint) : value;
  return typeof text === 'string' ? escapeLines(text) : jsonText(value);
}

const valueBox = (text) => span('value', text);

// A box that is too small for its value says so, and grows when it gets the focus. Only the layout knows which boxes
// those are, because that depends on line breaks and on the screen's width.
function markClippedValues() {
  const boxes = [...document.querySelectorAll('#listing .value:not(:focus)')];
  const clipped = new Set(boxes.filter((box) => box.scrollHeight > box.clientHeight + 1));

  for (const box of boxes) {
    box.classList.toggle('long', clipped.has(box));
    if (clipped.has(box)) box.tabIndex = 0;
    else box.removeAttribute('tabindex');
  }
}

const repeatsId = ({ cells, fields }, name) => name === 'id' && fieldText(fields.id) === cells[0];
const fieldNamesOf = (item) => Object.keys(item.fields ?? {}).filter((name) => !repeatsId(item, name));

// The first page with rows decides which fields get a column, so that the columns stay as they are on later pages.
function chooseFieldNames(items) {
  if (!items?.some(({ fields }) => fields)) return undefined;

  const names = [...new Set(items.flatMap(fieldNamesOf))].filter((name) => !['@unknown', '@sparse'].includes(name));
  return names.slice(0, FIELD_COLUMNS_MAX);
}

// The last column has no title. It shows a row's error, or its fields that have no column.
function listingColumns({ titles }, names) {
  const fixed = titles.map((title, i) => ({ title, text: ({ cells }) => cells[i] }));
  const columnOf = (name) => ({
    title: escapeText(name),
    text: ({ fields = {} }) => Object.hasOwn(fields, name) && fieldText(fields[name]),
  });

  function restOf(item) {
    if (item.error) return escapeLines(item.error);

    const others = fieldNamesOf(item).filter((name) => !names.includes(name));
    return others.length > 0 && jsonText(Object.fromEntries(others.map((name) => [name, item.fields[name]])));
  }
  return [...fixed, ...names.map(columnOf), { title: '', text: restOf }];
}

function listingTable(source, items, fieldNames = []) {
  const columns = listingColumns(source, fieldNames);
  const dataCell = (title, text) => html('td', {}, text && [span('narrow soft', valueBox(title)), valueBox(text)]);
  const row = (item) =>
    html(
      'tr',
      {},
      html('th', { scope: 'row' }, valueBox(item.cells[0])),
      columns.slice(1).map(({ title, text }) => dataCell(title, text(item))),
    );

  const titles = columns.map(({ title }) => valueBox(title));
  return table(titles, items.map(row));
}

function drawData() {
  const { source, cursors = [], page, fieldNames } = browsed;
  byId('data').classList.toggle('closed', sources.length === 0);
  byId('previous').disabled = cursors.length < 2;
  byId('next').disabled = !page.next;
  byId('place').textContent = `Page ${count(cursors.length)}`;

  const note = page.why ?? (page.next ? 'Nothing has matched so far. Next searches further.' : 'Nothing found.');
  const hasItems = page.items?.length > 0;
  update(
    byId('listing'),
    hasItems ? listingTable(source, page.items, fieldNames) : html('p', { class: 'soft' }, note),
    page.isOutage && html('p', { class: 'soft' }, 'Trying again…'),
  );
  markClippedValues();
}

// Each request replaces `browsed`, so that a late response to an earlier one can be recognized and dropped.
async function turnTo(cursors) {
  const request = { ...browsed, isReading: true };
  if (!request.source) return;
  browsed = request;
  byId('place').textContent = 'Reading…';

  const page = await request.source.readPage(request.filter, cursors.at(-1));
  if (browsed !== request) return;
  const fieldNames = request.fieldNames ?? chooseFieldNames(page.items);
  browsed = { ...request, cursors, page, fieldNames, isReading: false };
  drawData();
}

// Read the first page when the selection or the state machine changes. Without a selection, nothing is read. A read
// that has met an outage is repeated after each poll.
async function followData() {
  const wanted = new URLSearchParams(location.hash.slice(1));
  byId('data').hidden = !overview?.application;
  if (byId('data').hidden || !wanted.has('source')) return;

  const filter = wanted.get('filter') ?? '';
  const selection = JSON.stringify([wanted.get('source'), filter, overview.cluster.machine_sha256]);
  if (selection === browsed.selection) {
    if (!browsed.page.isOutage || browsed.isReading) return;
    if (browsed.source) return turnTo(browsed.cursors);
  }

  const request = { selection, filter, cursors: [], page: {} };
  browsed = request;
  const { value = [], why, isOutage } = await readSources();
  if (browsed !== request) return;

  sources = value;
  request.source = sources.find(({ id }) => id === wanted.get('source')) ?? sources[0];
  request.page = { why: why ?? 'Reading…', isOutage };
  drawData();
  if (!request.source) return;

  const options = sources.map(({ id, label }) => html('option', { value: id }, label));
  update(byId('source'), options);
  byId('source').value = request.source.id;
  byId('filter').value = filter;
  byId('filter').placeholder = request.source.hint;
  await turnTo(['']);
}

function onBrowse(event) {
  event.preventDefault();
  const filter = event.type === 'submit' ? byId('filter').value : '';
  selectInUrl({ source: byId('source').value, filter });

  browsed.selection = null; // read again, even if the selection is the same
  followData();
}

byId('browse').onsubmit = byId('source').onchange = onBrowse;
byId('previous').onclick = () => turnTo(browsed.cursors.slice(0, -1));
byId('next').onclick = () => turnTo([...browsed.cursors, browsed.page.next]);

// --- charts: x and y are percent of the plot, from its top left ---

function countScale(values) {
  const highest = Math.max(10, ...values);
  const power = 10 ** Math.floor(Math.log10(highest));
  const top = power * [1, 2, 4, 6, 10].find((factor) => factor * power >= highest);
  return { ticks: [0, top / 2, top], label: shortCount, y: (value) => 100 - (100 * value) / top };
}

function byteScale(values) {
  const top = 2 ** Math.ceil(Math.log2(Math.max(1 << 20, ...values)));
  return { ticks: [0, top / 2, top], label: bytes, y: (value) => 100 - (100 * value) / top };
}

// Logarithmic, or a failover would flatten the rest.
function timeScale(values) {
  const low = Math.floor(Math.log10(Math.min(100, ...values)));
  const high = Math.ceil(Math.log10(Math.max(1e4, ...values)));
  const decades = Array.from({ length: high - low + 1 }, (_, i) => 10 ** (low + i));
  const ticks = decades.filter((_, i) => decades.length <= 4 || i % 2 === 0);
  return { ticks, label: microseconds, y: (value) => (100 * (high - Math.log10(value))) / (high - low) };
}

const COUNTS = { scale: countScale, show: count, has: (value) => value >= 0, isFilled: true };
const BYTES = { ...COUNTS, scale: byteScale, show: bytes };
const TIMES = { scale: timeScale, show: microseconds, has: (value) => value > 0 }; // 0: nothing was measured
const CHARTS = [
  { ...COUNTS, title: 'Commands per second', curves: [{ column: 'commands' }] },
  {
    ...TIMES,
    title: 'Time to commit',
    empty: 'no commands in this time',
    curves: [
      { column: 'commit_p50_us', name: 'median' },
      { column: 'commit_p99_us', name: 'p99', colour: 'second' },
    ],
  },
  {
    ...COUNTS,
    title: 'Errors per second on this node',
    curves: [
      { column: 'faults', name: 'faulted', colour: 'bad' },
      { column: 'rejections', name: 'rejected', colour: 'info' },
      { column: 'expirations', name: 'expired', colour: 'second' },
    ],
  },
  { ...TIMES, title: 'Longest apply lag', empty: 'no lag in this time', curves: [{ column: 'apply_lag_us' }] },
  {
    ...TIMES,
    title: 'Slowest flush to disk',
    empty: 'no flushes in this time',
    curves: [{ column: 'flush_p99_us' }],
  },
  { ...COUNTS, title: 'Queries per second on this node', curves: [{ column: 'queries' }] },
];

// These are shown once the state is on disk.
const DISK_CHARTS = [
  {
    ...BYTES,
    title: 'Written to SSTables',
    curves: [
      { column: 'flushed_bytes', name: 'flushes' },
      { column: 'compacted_bytes', name: 'compaction', colour: 'second' },
    ],
  },
  { ...COUNTS, title: 'SSTables', curves: [{ column: 'sstables' }] },
  {
    ...TIMES,
    title: 'Write stalls',
    empty: 'no stalls in this time',
    curves: [{ column: 'stalled_us', colour: 'warn' }],
  },
];

const spanSeconds = () => SPANS_S.find((seconds) => seconds >= rows.length);
const x = (age) => 100 - (100 * age) / spanSeconds();
const upright = (kind, age) => svg('line', { class: kind, x1: `${x(age)}%`, x2: `${x(age)}%`, y2: '100%' });
const label = (anchor, place, text) => svg('text', { 'text-anchor': anchor, ...place }, text);

// A line that has gaps where nothing was measured. A value between two gaps becomes a point.
function curvePaths(chart, scale, { column, colour = 'first' }) {
  const has = (age) => chart.has(rows[age]?.[column]);
  let line = '';
  let points = '';
  let area = '100 100';

  for (const age of [...rows.keys()].filter(has)) {
    const place = `${x(age).toFixed(2)} ${scale.y(rows[age][column]).toFixed(2)}`;
    area += ` ${place}`;
    if (has(age - 1)) line += `L${place}`;
    else if (has(age + 1)) line += `M${place}`;
    else points += `M${place}h0`;
  }

  return [
    svg('path', { class: colour, d: line }),
    svg('path', { class: `${colour} points`, d: points }),
    chart.isFilled && svg('polygon', { class: colour, points: `${area} ${x(rows.length - 1)} 100` }),
  ];
}

// The ages at which the leader changed. Seconds without a leader are skipped, so that an election counts once.
function leaderChanges() {
  const led = [...rows.keys()].filter((age) => rows[age].leader !== 0);
  return led.slice(0, -1).filter((age, i) => rows[age].leader !== rows[led[i + 1]].leader);
}

function chartPlot(chart) {
  const values = chart.curves.flatMap(({ column }) => rows.map((row) => row[column])).filter(chart.has);
  const scale = chart.scale(values);
  const changes = leaderChanges();
  const legend = chart === CHARTS[0] && changes.length > 0 && '┆ new leader';
  const hint = pointed !== null ? clock(overview.time_ms - 1000 * pointed) : legend;
  const range = values.length > 0 && `from ${chart.show(Math.min(...values))} to ${chart.show(Math.max(...values))}`;

  return svg(
    'svg',
    { class: 'plot', role: 'img', 'aria-label': range || 'no values' },
    scale.ticks.flatMap((tick) => {
      const y = `${scale.y(tick)}%`;
      return [svg('line', { x2: '100%', y1: y, y2: y }), label('end', { x: -8, y, dy: 4 }, scale.label(tick))];
    }),
    label('start', { y: '100%', dy: 18 }, `${spanSeconds() / 60} min ago`),
    label('middle', { x: '50%', y: '100%', dy: 18 }, hint),
    label('end', { x: '100%', y: '100%', dy: 18 }, 'now'),
    label('middle', { x: '50%', y: '25%', dy: 4 }, !range && chart.empty),
    svg(
      'svg',
      { viewBox: '0 0 100 100', preserveAspectRatio: 'none' },
      chart.curves.flatMap((curve) => curvePaths(chart, scale, curve)).reverse(),
    ),
    changes.map((age) => upright('change', age)),
    pointed !== null && upright('pointer', pointed),
  );
}

function chartCaption(chart) {
  const row = rows[pointed ?? 0] ?? {};
  return html(
    'figcaption',
    {},
    html('h2', {}, chart.title),
    chart.curves.map(({ column, name, colour = 'first' }) =>
      html(
        'span',
        {},
        name && span(`soft key ${colour}`, name, ' '),
        html('b', {}, chart.has(row[column]) && chart.show(row[column])),
      ),
    ),
  );
}

function drawCharts() {
  const isOnDisk = rows.some((row) => row.sstables > 0 || row.stalled_us > 0);
  const shown = isOnDisk ? [...CHARTS, ...DISK_CHARTS] : CHARTS;
  update(
    byId('charts'),
    shown.map((chart) => html('figure', { class: 'card' }, chartCaption(chart), chartPlot(chart))),
  );
}

function pointAt(age) {
  pointed = age === null ? null : Math.max(0, Math.min(Math.round(age), rows.length - 1));
  drawCharts();
}

function onPointer(event) {
  const box = event.target.closest('.plot')?.getBoundingClientRect();
  pointAt(box ? (spanSeconds() * (box.right - event.clientX)) / box.width : null);
}

function onKey(event) {
  const step = { ArrowLeft: 1, ArrowRight: -1 }[event.key];
  if (step) pointAt((pointed ?? 0) + step);
}

// --- events ---

function drawEvents() {
  const { events } = overview;
  const needsDay = events.some((event) => day(event.time_ms) !== day(overview.time_ms));
  update(
    byId('events'),
    html('h2', {}, 'What happened'),
    events.length === 0 && html('p', { class: 'soft' }, `Nothing since ${overview.node} started.`),
    html(
      'ol',
      {},
      events.map(({ time_ms, level, text }) =>
        html(
          'li',
          {},
          html('time', { class: 'soft' }, needsDay && `${day(time_ms)} `, clock(time_ms)),
          dot(level),
          html('p', {}, text),
        ),
      ),
    ),
  );
}

// --- polling ---

// Add the new rows. If the node has restarted or too many rows were missed, start over.
function takeHistory({ first, next, ...columns }) {
  const row = (i) => Object.fromEntries(Object.entries(columns).map(([name, values]) => [name, values[i]]));
  const kept = first === since ? rows : [];

  const fresh = [...columns.commands.keys()].map(row).reverse();
  rows = fresh.concat(kept).slice(0, SPANS_S.at(-1));
  since = next;
}

function onAnswer(answer) {
  const { health, cluster, problems, history } = answer;
  overview = answer;
  heardMs = Date.now();
  takeHistory(history);

  byId('main').classList.remove('stale');
  drawHeader('sees it, now');

  const elsewhere = others.flatMap(problemsOf);
  const level = worstOf([health, ...elsewhere].map(({ level }) => level)) ?? health.level;
  drawHealth(
    level,
    level === health.level ? health.text : 'Another shard has a problem',
    html(
      'p',
      {},
      others.length > 0 && 'In this shard: ',
      health.sentence,
      cluster.change && ` The members are changing: ${cluster.change}.`,
    ),
    html('ul', {}, [...problems, ...elsewhere].map(problemItem)),
    ...answer.notes.map((note) =>
      html('p', { class: 'note' }, note.startsWith('$ ') ? html('code', {}, note.slice(2)) : note),
    ),
  );

  drawNodes();
  drawShards();
  drawApplication();
  followEntities();
  followData();
  drawCharts();
  drawEvents();
  drawCalls(answer.calls);
  drawMachineMetrics(answer.machine_metrics);
}

// Tolerate brief failures. After that, keep the last data on screen, marked as stale, with links to the other
// nodes.
function onSilence(error) {
  const silentMs = Date.now() - heardMs;
  const headline = 'This node does not answer';
  const refusal = error.cause && html('p', {}, error.cause);
  if (silentMs < SILENT_MS) return;
  if (!overview) return drawHealth('warn', headline, refusal);

  const links = overview.nodes
    .filter((node) => node.name !== overview.node)
    .flatMap((node) => [' ', pageLink(node, node.name)]);
  byId('main').classList.add('stale');
  drawHeader(`saw it at ${clock(overview.time_ms)}`);
  drawHealth(
    'warn',
    headline,
    refusal,
    html('p', {}, `What you see is ${duration(silentMs)} old.`, links.length > 0 && ' The others may work:', links),
  );
}

async function get(path) {
  const answer = await fetch(path, { signal: AbortSignal.timeout(SILENT_MS - POLL_MS) });
  if (answer.ok) return JSON.parse(await answer.text(), keepMetricDigits);
  throw new Error('refused', { cause: `HTTP ${answer.status}: ${(await answer.text()).slice(0, 300)}` });
}

async function askOthers({ number: own, mode, map }) {
  const heard = await get('shards.json').catch(({ cause }) =>
    cause ? map.map(({ number }) => ({ number, error: cause })) : others,
  );

  // A fenced shard's map may still name the shards of the application from which it was copied.
  const numbers = mode === 'fenced' ? [] : map.map(({ number }) => number).filter((number) => number !== own);
  const answers = numbers.map((number) => heard.find((other) => other.number === number));

  // The node needs a few polls to get its first answer from a shard, so do not report a missing shard immediately.
  missedPolls = answers.every(isShown) ? 0 : missedPolls + 1;
  const error = "check the certificate and the permissions of this node's relay";
  return answers
    .map((answer, i) => answer ?? (missedPolls > MISSED_POLLS_MAX && { number: numbers[i], error }))
    .filter(isShown);
}

async function ask() {
  const answer = await get(`status.json?since=${since}`);
  others = answer.application?.shard ? await askOthers(answer.application.shard) : [];
  return answer;
}

// The pause ends early when the user returns to the tab.
const pause = () =>
  new Promise((resolve) => {
    setTimeout(resolve, document.hidden ? POLL_HIDDEN_MS : POLL_MS);
    document.onvisibilitychange = resolve;
  });

const charts = byId('charts');
charts.onpointermove = charts.onpointerdown = onPointer;
charts.onmouseleave = charts.onblur = () => pointAt(null);
charts.onkeydown = onKey;
byId('lookup').onsubmit = byId('type').onchange = onLookUp;
window.onresize = markClippedValues;
window.onhashchange = followEntities;
window.addEventListener('hashchange', followData);

for (;;) {
  await ask().then(onAnswer, onSilence).catch(reportError);
  await pause();
}
