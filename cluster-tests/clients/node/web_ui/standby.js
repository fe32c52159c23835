'use strict';
// The promotion of a standby that follows this cluster.

const assert = require('node:assert/strict');
const { Ui } = require('./driver');

/** @type {import('./driver').Cases} */
module.exports = {
  async 'a promotion shows what the standby lacks, and ends its following'(ui) {
    const options = { url: ui.options['standby-url'] };
    const standby = new Ui(await ui.page.context().browser().newPage(), { ports: [], options });
    // The standby has the users of its primary.
    await standby.page.goto(`${options.url}#/standby`);
    await standby.logIn('guest');
    await standby.seesStat('State', 'following');
    const definition = { 'ha-mode': 'exactly', 'ha-params': 1 };
    await ui.api('PUT', ['policies', '/', 'one-copy'], { pattern: '^one-copy$', definition, priority: 100 });
    await ui.api('PUT', ['queues', '/', 'one-copy'], { durable: true });
    await standby.sees('one-copy', standby.card('Not covered'));

    await standby.click('Promote');
    await standby.sees(/Nothing is missing up to/, standby.dialog);
    await standby.sees(/\d+ classic queues? without mirrors are not copied/, standby.dialog);
    await standby.dialog.getByLabel('Planned: stop').uncheck();
    await standby.submit('Promoted.');
    await standby.click('Close', standby.dialog);
    await standby.sees('This cluster is not a standby.');
    assert.deepEqual(standby.problems, []);
  },
};
