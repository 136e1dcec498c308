// SPDX-License-Identifier: Apache-2.0
// driver.js CHROMIUM PROFILE - a tab of Chromium for harness/browser.py. Each line of input is the JSON array
// [action, ...arguments]. Each line of output has that action's result, and the page's faults since the previous line.
import readline from 'node:readline';
import puppeteer from 'puppeteer-core';

const WIDE = 1120, NARROW = 390;
const [executablePath, userDataDir] = process.argv.slice(2);
const browser = await puppeteer.launch({
  executablePath, userDataDir, timeout: 120000,
  pipe: true, // Chromium ends when this process does
  acceptInsecureCerts: true,
  args: ['--disable-gpu', '--disable-quic', '--disable-background-networking', '--disable-component-update', '--no-proxy-server',
         '--host-resolver-rules=MAP rebound.example 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1',
         '--no-sandbox'], // the sandbox refuses root and many containers, and this browser sees only our page
});
const faults = [];
const tabs = new Map();
let page = null;

// Each address gets a new tab, so that a late request of the previous page is not blamed on this one.
async function openTab(origin, forged) {
  const tab = await browser.newPage();
  tab.setDefaultTimeout(120000);
  tab.on('pageerror', error => faults.push(`script error: ${error.stack}`));
  tab.on('console', message => { // Chromium reports violations of the policy here, and also nodes that are down
    if (message.type() === 'error' && !message.text().startsWith('Failed to load resource')) faults.push(message.text());
  });
  tab.on('request', request => {
    const url = new URL(request.url());
    if (url.protocol !== 'data:' && url.origin !== origin) faults.push(`a request elsewhere: ${url}`);
    if (forged && url.pathname === '/status.json') request.respond({ body: JSON.stringify(forged) });
    else request.continue();
  });
  await tab.setRequestInterception(true);
  return tab;
}

// Runs in the page.
function view() {
  const all = (selector, root = document) => [...root.querySelectorAll(selector)];
  const texts = (selector, root) => all(selector, root).map(element => element.innerText.trim().replace(/\s+/g, ' '));
  return {
    text: document.body.innerText,
    level: document.getElementById('health')?.classList[1],
    headline: texts('#health h2')[0] ?? '',
    problems: texts('#health li'),
    nodes: Object.fromEntries(all('#nodes tbody tr').map(row => [texts('b', row)[0], texts('td', row)])),
    application: Object.fromEntries(all('#application tbody tr').map(row => [texts('b', row)[0], texts('td', row)])),
    red: texts('td.bad'),
    links: all('main a').map(link => link.href),
    captions: texts('figcaption'),
    seconds: all('path[d^=M]')[0]?.getAttribute('d').match(/[ML]/g).length ?? 0,
    changes: all('figure:first-child .change').length,
    events: texts('#events li'),
    stale: all('.stale').length > 0,
    selection: getSelection().toString(),
    images: all('img').length,
  };
}

// Runs in the page.
function overflowing() {
  return [...document.querySelectorAll('html, header, .card, th, td')].filter(box => box.scrollWidth > box.clientWidth + 1)
    .map(box => box.id || box.tagName);
}

const resize = width => page.setViewport({ width, height: 800 });

const actions = {
  // With an answer, the page gets that object instead of the node's status.json.
  async open(url, answer = null) {
    await page?.close();
    page = await openTab(new URL(url).origin, answer);
    await resize(WIDE);
    return (await page.goto(url)).status();
  },
  // Keeps the present tab as `from`, and goes to the tab `to`. `open` then fills a new tab.
  async switchTab(from, to) {
    page = tabs.set(from, page).get(to);
    await page?.bringToFront();
  },
  texts: selector => page.$$eval(selector, elements => elements.map(element => element.innerText.replace(/\s+/g, ' '))),
  fill: (selector, text) => page.$eval(selector, (input, value) => { input.value = value; }, text),
  view: () => page.evaluate(view),
  click: selector => page.click(selector),
  press: key => page.keyboard.press(key),
  // Looks for overflows at both widths. With a stem, also writes screenshots.
  async layOut(stem) {
    for (const width of [NARROW, WIDE]) {
      await resize(width);
      for (const name of await page.evaluate(overflowing)) faults.push(`${name} overflows at ${width} px`);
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
