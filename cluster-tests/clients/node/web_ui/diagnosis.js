'use strict';
// Seeing what is wrong. Clients and queues are on other nodes than the browser.

const assert = require('node:assert/strict');
const { setTimeout: sleep } = require('node:timers/promises');
const mqtt = require('mqtt');
const { MARKUP } = require('./driver');
const { declare, fill, take } = require('./queues');

const TYPES = ['classic', 'quorum'];
const POLL_MS = 100;

/** @param {number} length */
const numbers = (length) => Array.from({ length }, (_, n) => String(n + 1));

/** @type {(ui: import('./driver').Ui, resource: string, user?: string) => Promise<Response>} */
const ask = (ui, resource, user = 'guest') =>
  fetch(`${ui.options.url}api/${resource}`, { headers: { authorization: `Basic ${btoa(`${user}:${user}`)}` } });

/** @type {(ui: import('./driver').Ui, queue: string, thresholds?: string) => Promise<string[]>} */
const problems = async (ui, queue, thresholds = '') =>
  (await (await ask(ui, `attention/%2F/${queue}?${thresholds}`)).json()).map(({ problem }) => problem);

/** @type {import('./driver').Cases} */
module.exports = {
  async 'a queue shows its drops, its oldest message, its publishers and no capacity'(ui) {
    const channel = await ui.connect(1, 'checkout');
    for (const type of TYPES) {
      await declare(channel, `full-${type}`, type, { maxLength: 2 });
      await fill(channel, `full-${type}`, numbers(5));
      const dropping = { 'x-queue-type': type, 'x-dead-letter-strategy': 'at-most-once' };
      await channel.assertQueue(`lost-${type}`, { messageTtl: 0, deadLetterExchange: 'missing', arguments: dropping });
      await fill(channel, `lost-${type}`, numbers(1));
    }
    for (const type of TYPES) {
      while (!(await problems(ui, `full-${type}`, 'older_than=1')).includes('old_messages')) await sleep(POLL_MS);
      assert.deepEqual(await problems(ui, `full-${type}`), ['dropping', 'no_consumers']);
      assert.deepEqual(await problems(ui, `full-${type}`, 'dropped_within=1'), ['no_consumers']);
      await ui.open('queues', '/', `lost-${type}`);
      await ui.sees('It dropped 1 message because its dead-letter exchange does not exist');
      await ui.open('queues', '/', `full-${type}`);
      await ui.sees(/Over the length limit\s*3/, ui.card('Dropped messages'));
      await ui.seesStat('Oldest message', '[1-9][\\dms ]+');
      await ui.seesStat('Consumer capacity', '0 %');
      await ui.sees('checkout', ui.card('Publishers'));
    }
  },

  async 'drops outlast a change of leader'(ui) {
    const queue = () => ui.api('GET', ['queues', '/', 'full-quorum']);
    const { leader, members } = await queue();
    const node = members.find((member) => member !== leader);
    await ui.api('POST', ['queues', 'quorum', '/', 'full-quorum', 'leader'], { node });
    while ((await queue()).leader !== node) await sleep(POLL_MS);
    await fill(await ui.connect(0), 'full-quorum', numbers(1));
    await ui.open('queues', '/', 'full-quorum');
    await ui.sees('It dropped 4 messages at its length limit');
    await ui.seesStat('Dropped', 4);
  },

  async 'a consumer that does not acknowledge is named'(ui) {
    const [publisher, consumer] = [await ui.connect(1), await ui.connect(2, MARKUP)];
    await consumer.prefetch(3);
    for (const type of TYPES) {
      const queue = `stuck-${type}`;
      await declare(publisher, queue, type);
      await fill(publisher, queue, numbers(4));
      await consumer.consume(queue, () => {}, { consumerTag: type });
      while (!(await problems(ui, queue, 'unacked_for=1')).length) await sleep(POLL_MS);
      assert.deepEqual(await problems(ui, queue), []);
      await ui.open('queues', '/', queue);
      assert.equal(await ui.row(MARKUP, ui.card('Consumers')).locator('.numeric').first().innerText(), '3');
    }
    await ui.page.goto(`${ui.options.url}#/attention?unacked_for=1`);
    for (const type of TYPES) await ui.sees(MARKUP, ui.row(`Consumer '${type}' holds 3 unacknowledged messages`));
  },

  async 'a backlog that keeps rising is reported'(ui) {
    const channel = await ui.connect(1);
    while (!(await problems(ui, 'stuck-quorum', 'growing_for=4')).includes('growing')) {
      await fill(channel, 'stuck-quorum', numbers(5));
      await sleep(POLL_MS);
    }
  },

  async 'a queue with a TTL passes for a retry queue only until it has had a consumer'(ui) {
    const channel = await ui.connect(1);
    await declare(channel, 'retry', 'classic', { deadLetterExchange: '' });
    await fill(channel, 'retry', numbers(1), { expiration: 3_600_000 });
    assert.deepEqual(await problems(ui, 'retry', 'older_than=0'), []);
    const consumer = await ui.connect(2);
    await take(consumer, 'retry', 1);
    await consumer.close();
    await ui.open('queues', '/', 'retry');
    await ui.sees('It has 1 ready message and no consumer.');
  },

  async "findings keep to a user's virtual hosts, and name only its own clients"(ui) {
    await ui.api('PUT', ['users', 'other'], { password: 'other', tags: 'management' });
    const findings = async () => (await ask(ui, 'attention?unacked_for=0', 'other')).json();
    assert.deepEqual(await findings(), []);
    assert.equal((await ask(ui, 'attention/%2F', 'other')).status, 401);
    await ui.api('PUT', ['permissions', '/', 'other'], { configure: '', write: '', read: '' });
    assert.equal((await findings()).find(({ problem }) => problem === 'not_acknowledging').client, undefined);
    assert.equal((await ask(ui, 'attention?older_than=soon')).status, 400);
  },

  async 'clients are found by name, user and MQTT client ID'(ui) {
    await ui.api('PUT', ['permissions', '/', 'other'], { configure: '.*', write: '.*', read: '.*' });
    const login = { clientId: 'thermostat-7', username: 'other', password: 'other', reconnectPeriod: 0 };
    const device = await mqtt.connectAsync(`mqtt://127.0.0.1:${ui.options['mqtt-port']}`, login);
    await device.subscribeAsync('heat', { qos: 1 });
    for (const [filter, name] of Object.entries({
      CHECKOUT: 'checkout',
      other: 'thermostat-7',
      'stat-7': 'thermostat-7',
    })) {
      await ui.open('connections');
      await ui.fill({ 'Filter connections': filter }, ui.main);
      await ui.main.locator('tbody tr:only-child').getByRole('link', { name }).waitFor();
    }
    await ui.open('queues', '/', 'mqtt-subscription-thermostat-7qos1');
    await ui.card('Consumers').getByRole('link', { name: 'thermostat-7' }).waitFor();
    await ui.page.keyboard.type('/thermostat');
    await ui.dialog.getByRole('option', { name: 'Connection of other' }).click();
    await ui.main.getByRole('heading', { name: 'thermostat-7', exact: true }).waitFor();
    await device.endAsync();
  },

  async 'peek pages through queues and streams'(ui) {
    const channel = await ui.connect(2);
    for (const type of [...TYPES, 'stream']) {
      await declare(channel, `long-${type}`, type);
      await fill(channel, `long-${type}`, numbers(12), { headers: { 'x-death': [7] } });
      await ui.open('queues', '/', `long-${type}`);
      await ui.seesStat('Oldest message', '\\d[\\dms ]+');
      await ui.click('Peek');
      for (const [button, first] of Object.entries({ Last: 8, Previous: 3, First: 1, Next: 6 })) {
        await ui.click(button, ui.dialog);
        await ui.sees(`${first}–${first + 4} of 12`, ui.dialog);
        assert.deepEqual(await ui.dialog.locator('pre').allTextContents(), numbers(first + 4).slice(-5));
      }
    }
    assert.deepEqual(await problems(ui, 'long-stream', 'older_than=0'), []);
    assert.deepEqual(await (await ask(ui, 'queues/%2F/long-stream/peek?offset=5000000')).json(), []);
  },

  async 'a misspelt routing key is reported, and its route is explained'(ui) {
    const channel = await ui.connect(1);
    await channel.assertExchange('webshop', 'topic');
    await channel.assertExchange('graveyard', 'fanout');
    await declare(channel, 'shipping', 'quorum', { deadLetterExchange: 'graveyard' });
    await declare(channel, 'buried', 'classic', { deadLetterExchange: 'webshop' });
    await channel.bindQueue('shipping', 'webshop', 'orders.*');
    await channel.bindQueue('buried', 'graveyard', '');
    for (const key of [MARKUP, 'order.created']) channel.publish('webshop', key, Buffer.from('x'));
    await channel.waitForConfirms();

    await ui.open('exchanges', '/', 'webshop');
    await ui.sees(/dropped 2 messages that matched no binding.*'order\.created', '<script>/);
    await ui.fitsPhone();
    await ui.click('Explain');
    await ui.sees('The message reaches no queue.', ui.dialog);
    await ui.sees(/no match: binding 'orders\.\*'.*shipping/, ui.dialog.locator('.miss'));
    await ui.fill({ 'Routing key': 'orders.created' });
    await ui.submit("The message reaches queue 'shipping'.");
    // Its dead letters go round in a cycle.
    const way = await ui.dialog.getByRole('region', { name: 'Route' }).getByRole('link').allInnerTexts();
    assert.deepEqual(way, ['webshop', 'shipping', 'graveyard', 'buried', 'webshop', 'shipping']);
    await ui.click('Close', ui.dialog);
    assert.deepEqual(await ui.api('GET', ['queues', '/', 'shipping', 'peek']), []);
  },

  async 'a message that keeps coming back is named, but only to those who may read it'(ui) {
    await ui.api('PUT', ['permissions', '/', 'other'], { configure: '', write: '', read: '' });
    const [publisher, consumer] = [await ui.connect(1), await ui.connect(2, 'billing')];
    await consumer.prefetch(1);
    for (const type of TYPES) {
      const queue = `loop-${type}`;
      await declare(publisher, queue, type);
      await fill(publisher, queue, ['poison', 'innocent']);
      let isMended = false;
      const handle = (message) => setTimeout(() => (isMended ? consumer.ack(message) : consumer.nack(message)), 10);
      await consumer.consume(queue, handle, { consumerTag: type });

      while (!(await problems(ui, queue)).includes('redelivery_loop')) await sleep(POLL_MS);
      await ui.open('queues', '/', queue);
      await ui.sees(new RegExp(`requeued \\d+ times, last by consumer '${type}'.*'poison'.*billing`));
      assert.doesNotMatch(await (await ask(ui, 'attention', 'other')).text(), /poison|order\.created/);
      isMended = true;
      while ((await problems(ui, queue)).length) await sleep(POLL_MS);

      await ui.open('queues', '/', `stuck-${type}`);
      await ui.sees("1 bytes: '1'", ui.row(MARKUP, ui.card('Unacknowledged messages')));
      assert.equal((await ask(ui, `queues/%2F/stuck-${type}/unacknowledged`, 'other')).status, 401);
    }
  },

  async "a node's page shows what fills its disk"(ui) {
    const channel = await ui.connect(0);
    for (const type of [...TYPES, 'stream']) {
      await declare(channel, `large-${type}`, type);
      await fill(channel, `large-${type}`, ['x'.repeat(2 << 20)]);
    }
    const { node } = await ui.api('GET', ['overview']);
    await ui.open('nodes', node);
    for (const type of [...TYPES, 'stream']) await ui.sees('MiB', ui.row(`large-${type}`, ui.card('Disk by queue')));
    await ui.sees(/MiB/, ui.card('Disk by virtual host'));
    assert.equal((await ask(ui, `nodes/${node}/disk`, 'other')).status, 401);
  },

  async 'a phone shows depths without scrolling sideways'(ui) {
    await declare(await ui.connect(0), 'unbreakable'.repeat(8), 'classic');
    await ui.page.setViewportSize({ width: 360, height: 740 });
    await ui.open('queues');
    assert.deepEqual(await ui.row('stuck-classic').locator('.numeric').allInnerTexts(), ['1', '3']);
    assert(await ui.main.locator('.scroll').evaluate((table) => table.scrollWidth <= table.clientWidth));
    await ui.main.locator('.phone .badge', { hasText: 'no consumers' }).first().waitFor();

    const exchanges = ui.page.getByRole('navigation').getByRole('link', { name: 'Exchanges' });
    assert(await exchanges.isHidden());
    await ui.click('Menu', ui.page);
    await exchanges.click();
    await exchanges.waitFor({ state: 'hidden' });

    await ui.open('attention');
    await ui.sees('and no consumer', ui.main.locator('td:first-child'));
    for (const page of [[''], ['attention'], ['queues', '/', 'stuck-quorum']]) {
      await ui.open(...page);
      assert(await ui.main.evaluate((main) => main.scrollWidth <= main.clientWidth), `${page} is too wide`);
    }
    await ui.page.setViewportSize({ width: 1280, height: 720 });
  },
};
