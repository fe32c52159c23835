'use strict';
// One message is found, moved or deleted by its id.

const assert = require('node:assert/strict');
const { MARKUP } = require('./driver');
const { declare, fill, take } = require('./queues');

/** @type {(ui: import('./driver').Ui, ids: Record<string, string>, result: string) => Promise<void>} */
const find = async (ui, ids, result) => {
  await ui.open('queues', '/', 'tickets');
  await ui.click('Find');
  await ui.fill(ids);
  await ui.submit(result);
};

/** @type {import('./driver').Cases} */
module.exports = {
  async 'a message is found by its whole id, also while a consumer holds it'(ui) {
    const channel = await ui.connect(0);
    await declare(channel, 'tickets', 'quorum');
    for (const id of ['held', 'a&b 1', 'a&b 10', 'a&b 100'])
      await fill(channel, 'tickets', [`${MARKUP} ${id}`], { messageId: id, correlationId: `for ${id}` });
    await take(channel, 'tickets', 1);

    await find(ui, {}, 'Enter a message ID');
    await find(ui, { 'Message ID': 'a&b' }, 'No message has this id.');
    await find(ui, { 'Message ID': 'held' }, 'unacknowledged');
    assert.equal(await ui.dialog.getByRole('button', { name: /Move|Delete/ }).count(), 0);
    await find(ui, { 'Message ID': 'a&b 1' }, 'Found 1 message.');
    assert.deepEqual(await ui.dialog.locator('pre').allTextContents(), [`${MARKUP} a&b 1`]);
  },

  async 'a message that was found is moved or deleted, and the others stay'(ui) {
    const idsIn = async (queue) =>
      (await ui.api('GET', ['queues', '/', queue, 'peek'])).map(({ properties }) => properties.message_id);
    await ui.api('PUT', ['queues', '/', 'picked'], { durable: true });
    await ui.act('Move', { 'To queue': 'picked' }, ui.dialog);
    await ui.sees(/completed\s+1\s+moved/);

    await find(ui, { 'Correlation ID': 'for a&b 10' }, 'Found 1 message.');
    await ui.click('Delete', ui.dialog);
    await ui.submit();
    await ui.sees(/completed\s+1\s+deleted/);
    assert.deepEqual([await idsIn('picked'), await idsIn('tickets')], [['a&b 1'], ['a&b 100']]);

    await ui.openMenu();
    await ui.act('Delete messages', { 'Message ID': 'held' });
    await ui.sees('Jobs skip the messages that consumers hold');
  },
};
