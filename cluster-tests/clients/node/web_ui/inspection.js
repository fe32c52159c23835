'use strict';
// The cluster's picture and findings, the history, the metadata tree, messages, consumers and the API reference.

const assert = require('node:assert/strict');
const { MARKUP, QUEUE } = require('./driver');
const { declare, fill } = require('./queues');

/** @type {import('./driver').Cases} */
module.exports = {
  async 'the picture has each node with its version, the links and the leader'(ui) {
    const { product_version: version } = await ui.api('GET', ['overview']);
    await ui.open('nodes');
    const map = ui.card('Map');
    await ui.sees('All links are direct.', map);
    await map.locator('a', { hasText: version }).nth(2).waitFor();
    assert.equal(await map.locator('line.direct').count(), 3);
    assert.equal(await map.getByText('metadata leader').count(), 1);
  },

  async 'a relay and a replica that catches up are drawn'(ui) {
    // The tests of health make these faults for real. Here a real reply is altered to have them.
    const cluster = await ui.api('GET', ['cluster']);
    const [first, relay, last] = cluster.nodes.map(({ name }) => name);
    const link = cluster.links.find(({ from, to }) => from === last && to === first);
    Object.assign(link, { state: 'relayed', via: [relay] });
    const replica = { vhost: '/', name: QUEUE, node: last, applied: 25, target: 100, missing_bytes: 2048 };
    const json = { ...cluster, catching_up: [replica], catching_up_count: 1 };
    await ui.page.route('**/api/cluster', (route) => route.fulfill({ json }));

    await ui.open('nodes');
    await ui.sees(`${first} – ${last}: relayed through ${relay}`, ui.main.locator('figcaption'));
    await ui.sees('relay', ui.card('Map').locator('a', { hasText: relay }));
    await ui.sees('Log entry 25 of 100, 2 KiB to go', ui.card('Catching up'));
    await ui.fitsPhone();
    await ui.page.unrouteAll();
  },

  async 'the moves of a decommission are drawn'(ui) {
    const [from, to] = (await ui.api('GET', ['cluster'])).nodes.map(({ name }) => name);
    const moves = [{ vhost: '/', name: MARKUP, from, to, bytes: 2048, stage: 'copying' }];
    const idle = await ui.api('GET', ['moves']);
    const json = { ...idle, state: 'moving', nodes: [from], done: 1, total: 2, bytes_left: 2048, moves };
    await ui.page.route('**/api/moves', (route) => route.fulfill({ json }));

    await ui.open('nodes');
    await ui.sees('1 of 2 moves done, 2 KiB to go', ui.card(`Decommission of ${from}`));
    await ui.sees('leaving', ui.card('Map').locator('a', { hasText: from }));
    assert.equal(await ui.card('Map').locator('path.move').textContent(), `To ${to}: ${MARKUP}`);
    await ui.fitsPhone();
    await ui.page.unrouteAll();
  },

  async 'messages are paged and searched, and stay as they are'(ui) {
    const channel = await ui.connect(1);
    await declare(channel, QUEUE, 'quorum');
    const orders = Array.from({ length: 120 }, (_, n) => `order ${n + 1}`);
    await fill(channel, QUEUE, orders);
    await fill(channel, QUEUE, [`${'x'.repeat(500)}${MARKUP}`]);
    await fill(channel, QUEUE, ['by header'], { headers: { note: MARKUP } });

    await ui.open('queues', '/', QUEUE);
    await ui.click('Messages');
    await ui.click('Next');
    await ui.sees('Messages 51–100');
    await ui.fill({ 'Search messages': 'ALERT("1' }, ui.main);
    await ui.sees('2 found in messages 1–122');
    await ui.row(MARKUP).waitFor();
    await ui.fitsPhone();
    await ui.click('Show', ui.row('by header'));
    await ui.sees(MARKUP, ui.dialog);

    const { content, fields } = await channel.get(QUEUE, { noAck: true });
    assert.deepEqual([String(content), fields.redelivered, fields.messageCount], ['order 1', false, 121]);
  },

  async 'consumers are found by their client'(ui) {
    await ui.api('DELETE', ['queues', '/', QUEUE, 'contents']);
    await (await ui.connect(2, `packer ${QUEUE}`)).consume(QUEUE, () => {});
    await (await ui.connect(1, 'sorter')).consume(QUEUE, () => {});
    await ui.open('consumers');
    await ui.row('sorter').waitFor();
    await ui.fill({ 'Filter consumers': 'packer' }, ui.main);
    await ui.row('sorter').waitFor({ state: 'detached' });
    await ui.fitsPhone();
    await ui.row('packer').getByRole('link').first().click();
    await ui.main.getByRole('heading', { name: QUEUE }).waitFor();
  },

  async 'the history is paged and filtered'(ui) {
    const exchanges = Array.from({ length: 50 }, (_, n) => ({ vhost: '/', name: `later-${n}`, type: 'direct' }));
    await ui.api('POST', ['definitions'], { exchanges });
    await ui.open('history');
    const entries = ui.main.getByRole('listitem');
    assert.equal(await entries.filter({ hasText: QUEUE }).count(), 0);
    await ui.click('Older');
    await ui.sees(QUEUE);
    await ui.fitsPhone();

    await ui.fill({ 'Search the history': 'onerror', 'Done by user': 'guest', Category: 'deletion' }, ui.main);
    await ui.page.waitForURL(/search=onerror.*user=guest/);
    await entries.nth(1).waitFor({ state: 'detached' });
    assert.match(await entries.innerText(), /queue.purged\s+by guest\s+<img .*> in \/\s+messages: 121/);
  },

  async 'the metadata tree is browsed without its secrets'(ui) {
    const follow = async (...names) => {
      for (const name of names) await ui.main.getByRole('link', { name, exact: true }).click();
    };
    await ui.open('metadata');
    await follow(':vhosts', '/', ':queues', QUEUE);
    await ui.sees('x-queue-type: quorum', ui.card('Payload'));
    await ui.sees(/Payload version\s*\d/, ui.card('Versions'));
    await ui.fitsPhone();
    await follow(':warren', ':users', 'guest');
    await ui.sees('password_hash: [redacted]');
  },

  async 'the metadata tree unfolds in place'(ui) {
    await ui.open('metadata');
    for (const name of [':vhosts', '/', ':queues', QUEUE]) await ui.click(`Unfold ${name}`);
    await ui.sees('x-queue-type: quorum', ui.row(QUEUE));
    await ui.sees(/home: \S+@/, ui.row(QUEUE));
    await ui.row(':users').waitFor();
    await ui.fitsPhone();
    await ui.click('Unfold :vhosts');
    await ui.row(QUEUE).waitFor({ state: 'detached' });
  },

  async 'the list of queues has badges for the settings of arguments and policies'(ui) {
    const settings = { 'x-message-ttl': 0, 'x-dead-letter-exchange': '' };
    await ui.api('PUT', ['policies', '/', 'short'], { pattern: '^badged$', definition: { 'max-length': 7 } });
    await ui.api('PUT', ['queues', '/', 'badged'], { durable: true, arguments: settings });
    await ui.open('queues');
    const tooltip = (label) => ui.row('badged').getByText(label, { exact: true }).getAttribute('title');
    assert.equal(await tooltip('TTL'), 'x-message-ttl: 0');
    assert.equal(await tooltip('dead-letters'), 'x-dead-letter-exchange: ""');
    assert.equal(await tooltip('limit'), 'max-length (policy): 7');
  },

  async 'the list of users has their virtual hosts'(ui) {
    await ui.api('PUT', ['users', 'newcomer'], { password: 'newcomer', tags: '' });
    await ui.open('users');
    await ui.row('guest').getByRole('link', { name: '/', exact: true }).waitFor();
    await ui.sees('no access', ui.row('newcomer'));
    await ui.fitsPhone();
  },

  async 'the API reference has every route of the OpenAPI document'(ui) {
    const { paths } = await ui.api('GET', ['openapi.json']);
    await ui.open('api');
    const routes = ui.main.locator('details');
    assert.equal(await routes.count(), Object.values(paths).flatMap(Object.keys).length);
    await ui.fitsPhone();
    await ui.fill({ 'Filter routes': 'get /history' }, ui.main);
    await routes.nth(1).waitFor({ state: 'detached' });
    await routes.click();
    await ui.sees('limit integer');
  },
};
