'use strict';
// A confirmation has present figures, and no action runs twice or before its confirmation was seen.

const assert = require('node:assert/strict');
const { MARKUP } = require('./driver');
const { declare, fill } = require('./queues');

/** @typedef {import('./driver').Ui} Ui */

/** @type {(count: number) => string[]} */
const bodies = (count) => Array(count).fill('x');

/** @type {(ui: Ui, queue: string, vhost?: string) => Promise<number>} */
const depth = async (ui, queue, vhost = '/') => (await ui.api('GET', ['queues', vhost, queue])).messages;

/** @type {(ui: Ui, definitions: object) => Promise<void>} */
const chooseDefinitions = async (ui, definitions) => {
  await ui.open('');
  await ui.click('Import definitions');
  const buffer = Buffer.from(JSON.stringify(definitions));
  await ui.dialog.getByLabel('File').setInputFiles({ name: 'definitions.json', mimeType: 'application/json', buffer });
};

/** The second half of a double click, however long ago the first was. @type {(ui: Ui, target: import('playwright-core').Locator) => Promise<void>} */
const clickAgain = async (ui, target) => {
  await target.hover();
  await ui.page.mouse.down({ clickCount: 2 });
  await ui.page.mouse.up({ clickCount: 2 });
};

/** @type {import('./driver').Cases} */
module.exports = {
  async 'a purge and a deletion show the present count, and stop if it has grown'(ui) {
    // From here on, a page keeps the figures with which it was opened.
    await ui.page.getByLabel('Refresh').selectOption('0');
    const channel = await ui.connect(0);
    await declare(channel, 'filling', 'quorum');
    for (const verb of ['Purge', 'Delete']) {
      await ui.open('queues', '/', 'filling');
      await ui.seesStat('Total', 0);
      await fill(channel, 'filling', bodies(100));
      await ui.openMenu();
      await ui.click(verb);
      await ui.sees(/\b100 (ready )?messages/, ui.dialog);

      await fill(channel, 'filling', bodies(400));
      await ui.submit('More is at stake');
      await ui.sees(/\b500 (ready )?messages/, ui.dialog);
      assert.equal(await depth(ui, 'filling'), 500);

      // A busy queue could never be purged if every further message stopped it.
      await fill(channel, 'filling', bodies(5));
      await ui.submit();
    }
    await ui.open('queues', '/', 'filling');
    await ui.sees('Not found');
  },

  async 'one message stops the deletion of a queue or virtual host that was shown as empty'(ui) {
    await ui.api('PUT', ['vhosts', 'idle'], {});
    await ui.api('PUT', ['queues', 'idle', 'last'], { durable: true });
    const message = { routing_key: 'last', payload: 'x', payload_encoding: 'string', properties: {} };
    const publish = () => ui.api('POST', ['exchanges', 'idle', 'amq.default', 'publish'], message);

    await ui.open('queues', 'idle', 'last');
    await ui.openMenu();
    await ui.click('Delete messages');
    await ui.sees('0 waiting messages', ui.dialog);
    await publish();
    await ui.submit('1 waiting message');
    await ui.click('Cancel', ui.dialog);
    await ui.api('DELETE', ['queues', 'idle', 'last', 'contents']);

    await ui.open('vhosts', 'idle');
    await ui.click('Delete');
    await ui.sees('1 queue with 0 messages', ui.dialog);
    await publish();
    await ui.fill({ 'Type its name to confirm': 'idle' });
    await ui.submit('1 queue with 1 message');
    assert.equal(await depth(ui, 'last', 'idle'), 1);
    await ui.submit();
  },

  async 'a policy and a change of arguments are not forced beyond the loss that they showed'(ui) {
    const channel = await ui.connect(0);
    const openers = {
      async capped() {
        await ui.open('policies');
        await ui.click('Add policy');
        await ui.click('max-length', ui.dialog);
        await ui.fill({ Name: 'cap', Pattern: '^capped$', Value: '1' });
      },
      async narrowed() {
        await ui.open('queues', '/', 'narrowed');
        await ui.openMenu();
        await ui.click('Change arguments');
        await ui.click('x-max-length', ui.dialog);
        await ui.fill({ Value: '1' });
      },
    };
    for (const [queue, open] of Object.entries(openers)) {
      await declare(channel, queue, 'classic');
      await fill(channel, queue, bodies(2));
      await open();
      await ui.submit('Nothing was done');
      await ui.sees('Would drop 1 of', ui.dialog.getByRole('alert'));
      await fill(channel, queue, bodies(100));
      await ui.submit('More is at stake');
      await ui.sees('Would drop 101 of', ui.dialog.getByRole('alert'));
      assert.equal(await depth(ui, queue), 102);

      // The agreement does not carry over to other values.
      await ui.fill({ Value: '2' });
      await ui.submit('Nothing was done');
      await ui.submit(queue === 'narrowed' ? 'Dropped 100 of' : undefined);
    }
    assert.equal((await ui.api('GET', ['policies', '/', 'cap'])).definition['max-length'], 2);
  },

  async 'an import names its loss first, and what it has skipped afterwards'(ui) {
    const channel = await ui.connect(0);
    await declare(channel, 'stocked', 'classic');
    await fill(channel, 'stocked', bodies(20));
    await chooseDefinitions(ui, {
      policies: [{ vhost: '/', name: 'ten', pattern: '^stocked$', definition: { 'max-length': 10 } }],
      bindings: [{ vhost: '/', source: 'amq.direct', destination: MARKUP, destination_type: 'queue', routing_key: '' }],
    });
    await ui.sees('Existing queues and exchanges stay as they are', ui.dialog);
    await ui.submit('stocked in /: Would drop 10 of');
    await ui.sees('would skip 1 object', ui.dialog);
    await fill(channel, 'stocked', bodies(180));
    await ui.submit('Would drop 190 of');
    assert.equal(await depth(ui, 'stocked'), 200);
    await ui.submit('with these exceptions');
    await ui.sees('alert(', ui.dialog);
    await ui.api('GET', ['policies', '/', 'ten']);
  },

  async 'a deletion names the shovels and dead-letter routes that use the object'(ui) {
    const channel = await ui.connect(0);
    await channel.assertExchange('morgue', 'direct');
    await channel.assertExchange('front', 'fanout', { alternateExchange: 'morgue' });
    await channel.assertQueue('parked');
    await channel.bindQueue('parked', 'morgue', 'parked');
    await channel.assertQueue('by-argument', { deadLetterExchange: '', deadLetterRoutingKey: 'parked' });
    await channel.assertQueue('by-policy');
    await ui.api('PUT', ['policies', '/', 'dlx'], { pattern: '^by-policy$', definition: { 'dead-letter-exchange': 'morgue' } });
    await channel.assertQueue('other-key', { deadLetterExchange: 'morgue', deadLetterRoutingKey: 'other' });
    const value = { 'src-uri': 'amqp://', 'src-queue': 'parked', 'dest-uri': 'amqp://', 'dest-exchange': 'morgue' };
    const dependents = async () => {
      await ui.sees('It is in use', ui.dialog);
      return ui.dialog.getByRole('listitem').allInnerTexts();
    };

    await ui.open('queues', '/', 'parked');
    await ui.openMenu();
    await ui.click('Delete');
    const routes = ['by-argument', 'by-policy'].map((name) => `The queue ${name} can send its dead letters here.`);
    assert.deepEqual(await dependents(), routes);
    await ui.api('PUT', ['parameters', 'shovel', '/', MARKUP], { value });
    await ui.submit('More is at stake');
    assert.deepEqual(await dependents(), [`The shovel ${MARKUP} consumes from it.`, ...routes]);

    await ui.open('exchanges', '/', 'morgue');
    await ui.click('Delete');
    assert.deepEqual(await dependents(), [
      `The shovel ${MARKUP} publishes to it.`,
      'The exchange front has it as its alternate exchange.',
      ...['by-policy', 'other-key'].map((name) => `The queue ${name} can send its dead letters here.`),
    ]);

    await ui.api('PUT', ['users', 'viewer'], { password: 'viewer', tags: 'management' });
    await ui.api('PUT', ['permissions', '/', 'viewer'], { configure: '', write: '', read: '' });
    const headers = { authorization: `Basic ${btoa('viewer:viewer')}` };
    const [shovel] = await (await fetch(`${ui.options.url}api/queues/%2F/parked/dependents`, { headers })).json();
    assert.deepEqual(shovel, { kind: 'shovel', vhost: null, name: null, uses_as: 'source' });
    await ui.api('DELETE', ['parameters', 'shovel', '/', MARKUP]);
  },

  async 'a double click publishes once, takes one message, and accepts no loss'(ui) {
    const channel = await ui.connect(0);
    await declare(channel, 'clicked', 'classic');
    const submit = ui.dialog.locator('button.primary:enabled');
    /** Clicks twice with time between for the reply, and then closes the dialog. @param {string} result */
    const doubleClick = async (result) => {
      await submit.click();
      await ui.sees(result, ui.dialog);
      await clickAgain(ui, submit);
      // A second submission would disable the button until it had ended.
      await submit.waitFor();
      await ui.sees(result, ui.dialog);
      await ui.page.keyboard.press('Escape');
    };

    await ui.open('queues', '/', 'clicked');
    await ui.click('Publish');
    await doubleClick('Published and confirmed');
    assert.equal(await depth(ui, 'clicked'), 1);

    await fill(channel, 'clicked', bodies(3));
    await ui.openMenu();
    await ui.click('Get');
    await ui.fill({ Then: 'ack_requeue_false' });
    await doubleClick('Removed message 1');
    assert.equal(await depth(ui, 'clicked'), 3);

    await chooseDefinitions(ui, { policies: [{ vhost: '/', name: 'one', pattern: '^clicked$', definition: { 'max-length': 1 } }] });
    await doubleClick('Would drop 2 of');
    assert.equal(await depth(ui, 'clicked'), 3);
  },

  async 'the click that opened a dialog ticks none of its boxes, and a held Enter submits once'(ui) {
    await ui.open('queues', '/', 'clicked');
    await ui.openMenu();
    await ui.click('Import');
    const overflow = ui.dialog.getByLabel('drop or reject');
    await clickAgain(ui, overflow);
    assert.equal(await overflow.isChecked(), false);
    await ui.click('Cancel', ui.dialog);

    await ui.click('Publish');
    const submit = ui.dialog.locator('button.primary:enabled');
    await submit.focus();
    // A key that is down already repeats.
    for (let presses = 0; presses < 2; presses++) {
      await ui.page.keyboard.down('Enter');
      await ui.sees('Published and confirmed', ui.dialog);
      await submit.focus();
    }
    await ui.page.keyboard.up('Enter');
    assert.equal(await depth(ui, 'clicked'), 4);
  },
};
