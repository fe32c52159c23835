'use strict';
// Queues, exchanges, messages and policies.

const assert = require('node:assert/strict');
const { VHOST, QUEUE, MARKUP } = require('./driver');

/** @type {import('./driver').Cases} */
module.exports = {
  async 'a form explains bad input and keeps its values'(ui) {
    await ui.click('Add queue');
    await ui.fill({ Name: QUEUE, Type: 'quorum' });
    await ui.click('x-max-length', ui.dialog);
    await ui.fill({ Value: 'many' });
    await ui.submit('not a valid number');
    await ui.fill({ Value: '-1' });
    await ui.submit('invalid arg');
    await ui.fill({ Value: '100' });
    await ui.submit();
    await ui.main.getByRole('link', { name: QUEUE }).click();
    await ui.sees('x-max-length: 100');
  },

  async 'published messages are counted by priority'(ui) {
    await ui.click('Publish');
    await ui.click('priority', ui.dialog);
    for (const priority of ['1', '9', '9']) {
      await ui.fill({ Payload: `${MARKUP} ${priority}`, Value: priority });
      await ui.submit('Published and confirmed');
    }
    await ui.click('Close', ui.dialog);
    await ui.sees(/Priority 9\s*2\s*Priority 1\s*1/, ui.card('Priority lanes'));
    await ui.card('Queued messages').locator('canvas').waitFor();
  },

  async 'peek leaves messages untouched, and get and purge remove them'(ui) {
    await ui.click('Peek');
    await ui.sees('Message 3', ui.dialog);
    assert.deepEqual(
      await ui.dialog.locator('pre').allTextContents(),
      [9, 9, 1].map((priority) => `${MARKUP} ${priority}`),
    );
    await ui.click('Close', ui.dialog);
    await ui.openMenu();
    await ui.click('Get');
    await ui.fill({ Then: 'ack_requeue_false' });
    await ui.submit(`${MARKUP} 9`);
    assert.doesNotMatch(await ui.dialog.innerText(), /redelivered/);
    await ui.click('Close', ui.dialog);
    await ui.seesStat('Total', 2);
    await ui.openMenu();
    await ui.act('Purge');
    await ui.seesStat('Total', 0);
  },

  async 'an exchange routes by a binding until it is removed'(ui) {
    const key = { 'Routing key': 'a~b/%#' };
    /** @param {string} result */
    const publish = async (result) => {
      await ui.click('Publish');
      await ui.fill(key);
      await ui.submit(result);
      await ui.click('Close', ui.dialog);
    };
    await ui.open('exchanges');
    await ui.act('Add exchange', { Name: MARKUP });
    await ui.open('exchanges', VHOST, MARKUP);
    await ui.act('Add binding', { Destination: QUEUE, ...key }, ui.card('Outgoing bindings'));
    await publish('Published and confirmed');
    await ui.act('Unbind');
    await publish('No queue is bound');
  },

  async 'a delayed exchange shows and purges its waiting messages'(ui) {
    await ui.open('exchanges');
    await ui.click('Add exchange');
    await ui.fill({ Name: 'later', Type: 'x-delayed-message' });
    await ui.click('x-delayed-type', ui.dialog);
    await ui.fill({ Value: 'direct' });
    await ui.submit();
    await ui.api('PUT', ['queues', VHOST, 'due'], { durable: true });
    await ui.api('POST', ['bindings', VHOST, 'e', 'later', 'q', 'due'], { routing_key: '' });
    const message = { routing_key: '', payload: MARKUP, payload_encoding: 'string' };
    const properties = { headers: { 'x-delay': 3_600_000 } };
    await ui.api('POST', ['exchanges', VHOST, 'later', 'publish'], { ...message, properties });
    await ui.open('exchanges', VHOST, 'later');
    const waiting = ui.card('Waiting messages');
    await ui.sees(/Messages\s*1/, waiting);
    await ui.click('Peek', waiting);
    await ui.sees(MARKUP, ui.dialog);
    await ui.click('Close', ui.dialog);
    await ui.act('Purge', {}, waiting);
    await ui.sees(/Messages\s*0/, waiting);
    await ui.api('DELETE', ['exchanges', VHOST, 'later']);
    await ui.api('DELETE', ['queues', VHOST, 'due']);
  },

  async 'editing a policy keeps the types of its values'(ui) {
    await ui.open('policies');
    await ui.click('Add policy');
    await ui.click('delivery-limit', ui.dialog);
    await ui.fill({ Name: MARKUP, Pattern: '^<img', Value: '7' });
    await ui.submit();
    await ui.act('Edit', { Priority: '3' });
    const { priority, definition } = await ui.api('GET', ['policies', VHOST, MARKUP]);
    assert.deepEqual([priority, definition], [3, { 'delivery-limit': 7 }]);
  },

  async 'a name of dots does not address another object'(ui) {
    await ui.page.goto(`${ui.options.url}#/queues/%2F/..`);
    await ui.sees('Browsers cannot address');
  },
};
