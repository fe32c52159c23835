'use strict';
// Makes the manual's pictures, from a local cluster under a light load and from a short run of the harness.

const { execFileSync, spawn } = require('node:child_process');
const { once } = require('node:events');
const fs = require('node:fs');
const os = require('node:os');
const path = require('node:path');
const readline = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const amqp = require('amqplib');
const { Ui, launchChromium } = require('./web_ui/driver');

/** @typedef {import('playwright-core').Page} Page */

const VIEWPORT = { width: 1100, height: 655 };
const REPORT_HEIGHT = 800;
// Long enough to fill the overview's charts.
const TRAFFIC_MS = 65_000;
// The README's light load, which leaves a small machine enough time to judge availability.
const HARNESS_LOAD = ['--rate', '2', '--concurrency', '4'];

const [programs, output] = process.argv.slice(2);

/** @type {(subject: Page | import('playwright-core').Locator, name: string) => Promise<Buffer>} */
const save = (subject, name) => subject.screenshot({ path: path.join(output, `${name}.png`) });

/**
 * Waits for the cluster's greeting, and returns the addresses of its first node.
 * @param {import('node:child_process').ChildProcess} cluster
 * @returns {Promise<{uri: string, url: string}>}
 */
async function addresses(cluster) {
  for await (const line of readline.createInterface({ input: cluster.stdout })) {
    const row = line.match(/(amqp:\S+)\s+(http:\S+)/);
    if (row) return { uri: row[1], url: `${row[2]}/` };
  }
  throw new Error('the local cluster did not start');
}

/** Publishes orders in waves to a consumer that rejects the first three. @param {import('amqplib').ConfirmChannel} channel */
async function sendOrders(channel) {
  const quorum = { arguments: { 'x-queue-type': 'quorum' } };
  await channel.assertQueue('orders.dead', quorum);
  await channel.assertQueue('orders', { ...quorum, deadLetterExchange: '', deadLetterRoutingKey: 'orders.dead' });
  await channel.prefetch(100);
  await channel.consume('orders', (message) => {
    if (message.fields.deliveryTag <= 3) channel.reject(message, false);
    else channel.ack(message);
  });

  let order = 0;
  for (const end = Date.now() + TRAFFIC_MS; Date.now() < end; await sleep(200)) {
    for (let left = 60 + 25 * Math.sin(Date.now() / 6000); left > 0; left--) {
      channel.sendToQueue('orders', Buffer.from(JSON.stringify({ order: ++order })), { contentType: 'application/json' });
    }
    await channel.waitForConfirms();
  }
}

/** @param {Page} page @param {string} directory */
async function captureUi(page, directory) {
  const cluster = spawn(path.join(programs, 'warren'), ['local-cluster', '--dir', directory], {
    stdio: ['ignore', 'pipe', 'inherit'],
    // The default name would show this machine's host name.
    env: { ...process.env, WARREN_RUN_CONFIG: 'cluster_name = shop' },
  });
  const exited = once(cluster, 'exit');

  try {
    const { uri, url } = await addresses(cluster);
    const ui = new Ui(page, { ports: [], options: { url } });
    await page.goto(url);
    await ui.logIn('guest');

    const connection = await amqp.connect(uri);
    await sendOrders(await connection.createConfirmChannel());
    await ui.sees('3 dead letters');
    await save(page, 'overview');
    await connection.close();

    await ui.open('queues', '/', 'orders.dead');
    await ui.click('Peek');
    await ui.dialog.getByRole('list', { name: 'History' }).first().waitFor();
    await save(ui.dialog, 'queue');
    await page.keyboard.press('Escape');

    process.kill(Number(fs.readFileSync(path.join(directory, 'data/w3@localhost.pid'), 'utf8')), 'SIGKILL');
    await ui.open('nodes');
    await ui.sees(/w3@localhost.*down/);
    await save(ui.card('Map'), 'cluster-map');
  } finally {
    cluster.kill();
    await exited;
  }
}

/** @param {Page} page @param {string} store */
async function captureReport(page, store) {
  const options = [...HARNESS_LOAD, '--seed', '1', '--store', store];
  execFileSync(path.join(programs, 'warren-jepsen'), ['run', ...options], { stdio: 'inherit' });
  await page.setViewportSize({ ...VIEWPORT, height: REPORT_HEIGHT });
  await page.goto(`file://${store}/latest/index.html`);
  await save(page, 'harness-report');
}

async function main() {
  if (!output) throw new Error('usage: screenshots.js DIRECTORY_OF_BINARIES OUTPUT_DIRECTORY');

  const browser = await launchChromium(['--disable-lcd-text']);
  const work = fs.mkdtempSync(path.join(os.tmpdir(), 'warren-screenshots-'));
  try {
    const page = await browser.newPage({ viewport: VIEWPORT });
    await captureUi(page, path.join(work, 'run'));
    await captureReport(page, path.join(work, 'store'));
  } finally {
    await browser.close();
    fs.rmSync(work, { recursive: true });
  }
}

main();
