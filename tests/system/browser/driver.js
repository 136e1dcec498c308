// SPDX-License-Identifier: Apache-2.0
// driver.js CHROMIUM PROFILE - a tab of Chromium for harness/browser.py. Each line of input is the JSON array
// [action, ...arguments]. Each line of output has that action's result, and the page's faults since the previous line.
import readline from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import puppeteer from 'puppeteer-core';

const WIDE = 1120;
const NARROW = 390;
const DOUBLE_CLICK_MS = 300;
const [executablePath, userDataDir] = process.argv.slice(2);
const browser = await puppeteer.launch({
  executablePath,
  userDataDir,
  env: { ...process.env, HOME: userDataDir }, // where Chromium looks for certificates
  timeout: 120000,
  pipe: true, // Chromium ends when this process does
  acceptInsecureCerts: true,
  args: [
    '--disable-gpu',
    '--disable-quic',
    '--disable-background-networking',
    '--disable-component-update',
    '--no-proxy-server',
    '--host-resolver-rules=MAP rebound.example 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1',
    '--no-sandbox',
  ], // the sandbox refuses root and many containers, and this browser sees only our page
});
const faults = [];
const tabs = new Map();
let page = null;

// Each address gets a new tab, so that a late request of the previous page is not blamed on this one.
async function openTab(origin, forged, denial) {
  const tab = await browser.newPage();
  tab.setDefaultTimeout(120000);
  tab.on('pageerror', (error) => faults.push(`script error: ${error.stack}`));
  tab.on('console', (message) => {
    // Chromium reports violations of the policy here, and also nodes that are down
    if (message.type() === 'error' && !message.text().startsWith('Failed to load resource'))
      faults.push(message.text());
  });
  tab.on('request', (request) => {
    const url = new URL(request.url());
    if (url.protocol !== 'data:' && url.origin !== origin) faults.push(`a request elsewhere: ${url}`);
    if (forged && url.pathname === '/status.json') request.respond({ body: forged });
    else if (denial && url.pathname.startsWith('/v1/'))
      request.respond({ status: 403, contentType: 'application/json', body: denial });
    else request.continue();
  });
  await tab.setRequestInterception(true);
  return tab;
}

// Runs in the page.
function view() {
  const OUTCOME_CELLS = 'td:nth-of-type(2), td:nth-of-type(3), td:nth-of-type(5)'; // OK, rejected and faulted
  const all = (selector, root = document) => [...root.querySelectorAll(selector)];
  const texts = (selector, root) => all(selector, root).map((element) => element.innerText.trim().replace(/\s+/g, ' '));
  return {
    text: document.body.innerText,
    level: document.getElementById('health')?.classList[1],
    headline: texts('#health h2')[0] ?? '',
    problems: texts('#health li'),
    nodes: Object.fromEntries(all('#nodes tbody tr').map((row) => [texts('b', row)[0], texts('td', row)])),
    application: Object.fromEntries(all('#application tbody tr').map((row) => [texts('b', row)[0], texts('td', row)])),
    listing: texts('#listing')[0],
    listed: texts('#listing tbody th'),
    disabled: texts('#data button:disabled'),
    methods: Object.fromEntries(
      all('#methods tbody tr').map((row) => [texts('th', row)[0], texts(OUTCOME_CELLS, row).join(' ')]),
    ),
    expired: Object.fromEntries(all('#methods tbody tr').map((row) => [texts('th', row)[0], texts('td', row)[3]])),
    clipped: texts('#listing .long'),
    faults: texts('#faults li'),
    ranges: all('.plot').map((plot) => plot.ariaLabel),
    entity: texts('#entity')[0],
    phases: Object.fromEntries(
      all('.phase')
        .map((box) => all('text', box).map((text) => text.textContent))
        .map(([name, ...rest]) => [name, rest]),
    ),
    current: all('.phase.first .name').map((name) => name.textContent),
    arrows: all('.arrow title').map((title) => title.textContent),
    red: texts('td.bad'),
    links: all('main a').map((link) => link.href),
    captions: texts('figcaption'),
    seconds: all('#charts path[d^=M]')[0]?.getAttribute('d').match(/[ML]/g).length ?? 0,
    changes: all('figure:first-child .change').length,
    events: texts('#events li'),
    stale: all('.stale').length > 0,
    selection: getSelection().toString(),
    images: all('img').length,
  };
}

// Runs in the page.
function overflowing() {
  return [...document.querySelectorAll('html, header, .card, th, td')]
    .filter((box) => box.scrollWidth > box.clientWidth + 1)
    .map((box) => box.id || box.tagName);
}

// Runs in the page. The boxes and labels of the diagram of phases that cover another, or are smaller than their text.
function colliding() {
  const groups = [...document.querySelectorAll('.phase, .arrow')];
  const frameOf = (group) => group.querySelector('rect').getBBox();
  const meet = (a, b) => a.x < b.x + b.width && b.x < a.x + a.width && a.y < b.y + b.height && b.y < a.y + a.height;
  return groups
    .filter(
      (group) =>
        groups.some((other) => other !== group && meet(frameOf(group), frameOf(other))) ||
        [...group.querySelectorAll('text')].some((text) => text.getBBox().width > frameOf(group).width + 2),
    )
    .map((group) => group.textContent);
}

const resize = (width) => page.setViewport({ width, height: 800 });

const actions = {
  // With an answer, the page gets that text instead of the node's status.json. With a denial, /v1/ refuses with that
  // body.
  async open(url, answer = null, denial = null) {
    await page?.close();
    page = await openTab(new URL(url).origin, answer, denial);
    await resize(WIDE);
    return (await page.goto(url)).status();
  },
  // Keeps the present tab as `from`, and goes to the tab `to`. `open` then fills a new tab.
  async switchTab(from, to) {
    page = tabs.set(from, page).get(to);
    await page?.bringToFront();
  },
  texts: (selector) =>
    page.$$eval(selector, (elements) => elements.map((element) => element.innerText.replace(/\s+/g, ' '))),
  view: () => page.evaluate(view),
  click: (selector) => page.click(selector),
  // Like a person, leaves time for the page to change between the two clicks.
  async doubleClick(selector) {
    await page.hover(selector);
    for (const clickCount of [1, 2]) {
      await page.mouse.down({ clickCount });
      await page.mouse.up({ clickCount });
      await sleep(DOUBLE_CLICK_MS);
    }
  },
  // Uses the keyboard. A click can miss a button if a table above it gains a row at that moment.
  async activate(selector) {
    await page.focus(selector);
    await page.keyboard.press('Enter');
  },
  fill: (selector, value) => page.locator(selector).fill(value),
  back: async () => void (await page.goBack()),
  reload: async () => void (await page.reload()),
  narrow: () => resize(NARROW),
  // Scrolls a box to its right end, and returns how far an element in it is from the box's left edge.
  leftAfterScrolling: (box, selector) =>
    page.$eval(
      box,
      (outer, inner) => {
        outer.scrollLeft = outer.scrollWidth;
        return Math.round(outer.querySelector(inner).getBoundingClientRect().left - outer.getBoundingClientRect().left);
      },
      selector,
    ),
  press: (key) => page.keyboard.press(key),
  // Looks for overflows at both widths. With a stem, also writes screenshots.
  async layOut(stem) {
    for (const width of [NARROW, WIDE]) {
      await resize(width);
      for (const name of await page.evaluate(overflowing)) faults.push(`${name} overflows at ${width} px`);
      for (const text of await page.evaluate(colliding)) faults.push(`'${text}' collides at ${width} px`);
      for (const value of stem ? ['light', 'dark'] : []) {
        await page.emulateMediaFeatures([{ name: 'prefers-color-scheme', value }]);
        await page.screenshot({ path: `${stem}-${width}-${value}.png`, fullPage: true, optimizeForSpeed: true });
      }
    }
  },
};

for await (const line of readline.createInterface({ input: process.stdin })) {
  const [action, ...values] = JSON.parse(line);
  console.log(JSON.stringify({ result: await actions[action](...values), faults: faults.splice(0) }));
}
await browser.close();
