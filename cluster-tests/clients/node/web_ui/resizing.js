'use strict';
// A rebalance of replicas, and then a decommission of the second and third nodes.

const assert = require('node:assert/strict');
const { QUEUE } = require('./driver');
const { declare, fill, keepOneCopy, take } = require('./queues');

/** @typedef {import('./driver').Ui} Ui */

/** One wait covers all moves and removals, which is slow on a busy machine. */
const TIMEOUT_MS = 180_000;

/** @type {(ui: Ui) => Promise<string[]>} */
const nodeNames = async (ui) => (await ui.api('GET', ['nodes'])).map(({ name }) => name).sort();

/** @type {(ui: Ui, label: string) => Promise<void>} */
const check = (ui, label) => ui.dialog.getByRole('checkbox', { name: label }).check();

/** @type {import('./driver').Cases} */
module.exports = {
  async 'a rebalance starts only after its plan is confirmed'(ui) {
    ui.page.setDefaultTimeout(TIMEOUT_MS);
    const channel = await ui.connect(0);
    const settings = {
      'x-queue-type': 'quorum',
      'x-quorum-initial-group-size': 1,
      'x-queue-leader-locator': 'client-local',
    };
    for (const n of [1, 2, 3]) await channel.assertQueue(`single-${n}`, { arguments: settings });
    await ui.page.goto(`${ui.options.url}#/nodes`);
    await ui.logIn('guest');

    await ui.click('Rebalance replicas');
    await ui.fill({ Queues: '^other' });
    await ui.submit('No replica has to move.');
    await ui.click('Cancel', ui.dialog);

    await ui.click('Rebalance replicas');
    await ui.submit('2 moves would copy');
    assert.equal((await ui.api('GET', ['moves'])).state, 'none');
    await ui.submit();
    await ui.sees('Done after 2 moves.', ui.card('Rebalance'));
    await ui.click('Dismiss');
    await ui.card('Rebalance').waitFor({ state: 'detached' });
  },

  async 'the plan warns if the node that serves the page would leave'(ui) {
    const [first] = await nodeNames(ui);
    await ui.click('Decommission');
    await ui.submit('Choose at least one node.');
    await check(ui, first);
    await ui.submit(`${first} serves this page`);
    await ui.click('Cancel', ui.dialog);
  },

  async 'two nodes are decommissioned once fewer replicas are allowed'(ui) {
    const [first, ...leaving] = await nodeNames(ui);
    const channel = await ui.connect(2);
    // The decommission ends this connection.
    channel.connection.removeAllListeners('error').on('error', () => {});
    await declare(channel, 'replicated', 'quorum');
    await declare(channel, 'default', 'classic');
    // This queue has to move to the node that stays.
    await keepOneCopy(ui, QUEUE);
    await declare(channel, QUEUE, 'classic');
    await declare(channel, 'replies', 'classic', { exclusive: true });
    await fill(channel, QUEUE, ['kept']);

    await ui.click('Decommission');
    for (const node of leaving) await check(ui, node);
    await ui.submit("'replicated'");
    await check(ui, 'fewer replicas');
    await ui.submit('would copy');
    await ui.sees(first, ui.row(QUEUE, ui.dialog));
    for (const queue of ['replicated', 'default']) await ui.sees('not replaced', ui.row(queue, ui.dialog));
    await ui.sees(/exclusive .*'replies'.* is deleted/, ui.dialog);
    await ui.submit();

    await ui.sees('Done after', ui.card(`Decommission of ${leaving.join(', ')}`));
    await ui.fitsPhone();
    assert.deepEqual(await nodeNames(ui), [first]);
    const [message] = await take(await ui.connect(0), QUEUE, 1);
    assert.equal(String(message.content), 'kept');
  },
};
