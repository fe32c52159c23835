'use strict';
// Getting messages back: redrive, move, delete, pause, protection and files.

const assert = require('node:assert/strict');
const { buffer } = require('node:stream/consumers');
const { MARKUP } = require('./driver');
const { declare, fill, take } = require('./queues');

const ORDER = `{"id":9007199254740993,"items":[],"note":${JSON.stringify(MARKUP)}}`;

/** @type {import('./driver').Cases} */
module.exports = {
  async 'a healthy cluster needs no attention'(ui) {
    await ui.page.goto(ui.options.url);
    await ui.logIn('guest');
    await ui.sees('Nothing needs attention.');
  },

  async 'a dead letter goes from the overview back to its queue'(ui) {
    const channel = await ui.connect(1);
    await declare(channel, 'orders.dead', 'quorum');
    await declare(channel, 'orders', 'quorum', { deadLetterExchange: '', deadLetterRoutingKey: 'orders.dead' });
    await fill(channel, 'orders', [ORDER]);
    channel.reject((await take(channel, 'orders', 1))[0], false);

    await ui.open('');
    const finding = ui.card('Needs attention').getByRole('listitem').filter({ hasText: '1 dead letter' });
    await finding.getByRole('link', { name: 'orders.dead' }).click();
    await ui.click('Peek');
    const history = await ui.dialog.getByRole('list', { name: 'History' }).innerText();
    const [{ properties }] = await ui.api('GET', ['queues', '/', 'orders.dead', 'peek']);
    const died = await ui.page.evaluate(
      (s) => new Date(s * 1000).toLocaleString(),
      properties.headers['x-death'][0].time,
    );
    assert(history.startsWith(`Rejected in orders on ${died}`), history);
    const indented = `{\n  "id": 9007199254740993,\n  "items": [],\n  "note": ${JSON.stringify(MARKUP)}\n}`;
    assert.equal(await ui.dialog.locator('pre').textContent(), indented);
    await ui.click('Close', ui.dialog);

    await ui.act('Redrive');
    await ui.sees(/completed\s+1\s+redriven/, ui.card('Jobs'));
    await ui.seesStat('Total', 0);
    const [returned] = await take(channel, 'orders', 1);
    assert.equal(returned.content.toString(), ORDER);
    channel.ack(returned);
    await ui.open('');
    await ui.sees('Nothing needs attention.');
  },

  async 'a selection is counted, and then deleted'(ui) {
    const channel = await ui.connect(2);
    await declare(channel, 'mail', 'classic');
    await fill(channel, 'mail', Array(500).fill('kept'));
    await fill(channel, 'mail', ['a', 'b', 'c'], { headers: { tenant: 'spam' } });
    await ui.open('queues', '/', 'mail');
    await ui.openMenu();
    await ui.click('Delete messages');
    await ui.fill({ 'Header value': 'spam' });
    await ui.submit('needs the name of its header');
    await ui.fill({ 'With header': 'tenant' });
    await ui.dialog.getByLabel('dry run').check();
    await ui.submit();
    await ui.sees(/completed\s+3\s+would be\s+deleted/);
    await ui.seesStat('Total', 503);
    await ui.openMenu();
    await ui.act('Delete messages', { 'With header': 'tenant', 'Header value': 'spam' });
    await ui.sees(/completed\s+3\s+deleted/);
    await ui.seesStat('Total', 500);
  },

  async 'a move shows its progress without the shovel plugin, and is cancelled'(ui) {
    await declare(await ui.connect(0), 'parked', 'classic');
    await ui.act('Move', { 'To queue': 'parked', 'Per second': '2' });
    await ui.sees(/running\s+[1-9]\d*\s+moved/);
    assert(Number(await ui.card('Jobs').getByRole('progressbar').getAttribute('value')) > 0);
    await ui.click('Cancel');
    await ui.sees('cancelled', ui.card('Jobs'));
    const [{ processed }] = await ui.api('GET', ['queues', '/', 'mail', 'jobs']);
    await ui.seesStat('Total', 500 - processed);
    await ui.open('queues', '/', 'parked');
    await ui.seesStat('Total', processed);
  },

  async 'arguments change after a dry run, and the former ones are forgotten'(ui) {
    const queue = ['queues', '/', 'tuned'];
    await ui.api('PUT', queue, { durable: true, arguments: { 'x-max-length': 5 } });
    await ui.open('queues', '/', 'tuned');
    await ui.openMenu();
    await ui.click('Change arguments');
    await ui.fill({ Value: '7' });
    await ui.dialog.getByLabel('dry run').check();
    await ui.submit('Nothing was changed');
    await ui.dialog.getByLabel('dry run').uncheck();
    await ui.submit('still succeed');
    await ui.click('Close', ui.dialog);
    await ui.act('Forget');
    const changed = await ui.api('GET', queue);
    assert.deepEqual([changed.arguments['x-max-length'], changed.former_arguments], [7, []]);
    await ui.open('queues');
    await ui.api('DELETE', queue);
  },

  async 'a paused queue needs attention until it is resumed'(ui) {
    await ui.open('queues', '/', 'orders');
    await ui.act('Pause');
    const channel = await ui.connect(0);
    await fill(channel, 'orders', ['waits']);
    const delivered = take(channel, 'orders', 1);
    await ui.open('');
    await ui.main.getByRole('listitem').filter({ hasText: 'paused by guest' }).getByRole('link').click();
    await ui.seesStat('Consumers', 1);
    await ui.seesStat('Ready', 1);
    await ui.act('Resume');
    channel.ack((await delivered)[0]);
  },

  async 'a policy explains its keys, previews its matches and protects a queue'(ui) {
    await ui.api('PUT', ['policies', '/', 'first'], { pattern: 'dead$', priority: 5, definition: { 'max-length': 9 } });
    await ui.open('policies');
    await ui.click('Add policy');
    const matches = ui.dialog.getByRole('region', { name: 'Matches' });
    await ui.fill({ Name: 'keep', Pattern: '(' });
    await ui.sees('not a valid regular expression', matches);
    await ui.fill({ Pattern: '^(orders|mail)' });
    await ui.click('delivery-limit', ui.dialog);
    await ui.sees(/mail classic\s*no effect: unsupported key/, matches);
    await ui.sees(/orders quorum\s*applies\s*orders.dead quorum\s*no effect: first comes first/, matches);
    await ui.click('Remove', ui.dialog);
    await ui.click('protected-from-deletion', ui.dialog);
    await ui.sees('refuses to delete or purge', ui.dialog);
    await ui.fill({ Value: 'true', Priority: '6' });
    await ui.sees(/mail classic\s*applies[^]*replaces first/, matches);
    await ui.submit();
    await ui.open('queues', '/', 'mail');
    await ui.sees(/durable\s*policy: keep\s*protected/, ui.card('Details'));
    await ui.openMenu();
    await ui.sees('A policy protects it');
    assert.equal(await ui.main.getByRole('button', { name: /Purge|Delete/ }).count(), 0);
  },

  async 'a policy that would drop messages is saved only after a warning'(ui) {
    const channel = await ui.connect(1);
    await channel.assertQueue('surplus');
    await fill(channel, 'surplus', ['a', 'b', 'c']);
    await ui.open('policies');
    await ui.click('Add policy');
    await ui.click('max-length', ui.dialog);
    await ui.page.route(/\/cap\/preview/, (route) => route.fulfill({ status: 504 }));
    await ui.fill({ Name: 'cap', Pattern: '^surplus$', Value: '2' });
    await ui.submit('Could not check');
    await ui.page.unrouteAll();

    await ui.fill({ Value: '1' });
    await ui.sees(/max-length: unset → 1\s*Would drop 2/, ui.dialog.getByRole('region', { name: 'Changes' }));
    await ui.submit('surplus: Would drop 2');
    assert.equal((await channel.checkQueue('surplus')).messageCount, 3);
    await ui.submit();
    await ui.sees('^surplus$');
    await channel.deleteQueue('surplus');
  },

  async 'a policy is deleted only after a warning of what the next one drops'(ui) {
    await ui.api('PUT', ['policies', '/', 'roomy'], { pattern: '^spare', priority: 9, definition: { 'max-length': 9 } });
    await ui.api('PUT', ['policies', '/', 'tight'], { pattern: '^spare', priority: 8, definition: { 'max-length': 1 } });
    const channel = await ui.connect(1);
    for (const [queue, bodies] of Object.entries({ 'spare.a': ['a', 'b'], 'spare.b': ['a', 'b', 'c'] })) {
      await channel.assertQueue(queue);
      await fill(channel, queue, bodies);
    }
    await ui.open('policies');
    await ui.click('Delete', ui.main.getByRole('row', { name: /roomy/ }));
    await ui.sees(/3 messages would be removed[^]*spare.b[^]*spare.a/, ui.dialog.getByRole('region', { name: 'Changes' }));
    await ui.sees('spare.b: Would drop 2', ui.dialog);
    assert.equal((await channel.checkQueue('spare.b')).messageCount, 3);
    await ui.submit();
    await ui.api('DELETE', ['policies', '/', 'tight']);
    for (const queue of ['spare.a', 'spare.b']) await channel.deleteQueue(queue);
  },

  async 'definitions that would drop messages are imported only after a warning'(ui) {
    const channel = await ui.connect(1);
    await channel.assertQueue('plenty');
    await fill(channel, 'plenty', ['a', 'b', 'c']);
    const policy = { vhost: '/', name: 'few', pattern: '^plenty$', priority: 9, definition: { 'max-length': 1 } };
    const buffer = Buffer.from(JSON.stringify({ policies: [policy] }));
    await ui.open('');
    await ui.click('Import definitions');
    await ui.dialog.getByLabel('File').setInputFiles({ name: 'few.json', mimeType: 'application/json', buffer });
    await ui.submit('Would drop 2 of its messages');
    assert.equal((await channel.checkQueue('plenty')).messageCount, 3);
    await ui.submit('Dropped 2 of its messages');
    await ui.api('DELETE', ['policies', '/', 'few']);
    await channel.deleteQueue('plenty');
  },

  async 'exported messages are imported into another queue'(ui) {
    const channel = await ui.connect(1);
    await fill(channel, 'orders', [ORDER]);
    await ui.open('queues', '/', 'orders');
    await ui.openMenu();
    const [download] = await Promise.all([ui.page.waitForEvent('download'), ui.act('Export')]);
    const file = {
      name: 'orders.jsonl',
      mimeType: 'text/plain',
      buffer: await buffer(await download.createReadStream()),
    };
    await ui.open('queues', '/', 'orders.dead');
    await ui.openMenu();
    await ui.click('Import');
    await ui.dialog.getByLabel('File').setInputFiles(file);
    await ui.submit('Messages imported: 1.');
    for (const queue of ['orders', 'orders.dead']) {
      const [message] = await take(channel, queue, 1);
      assert.equal(message.content.toString(), ORDER);
      channel.ack(message);
    }
  },

  async 'an import shows the shortfall that its final count has found'(ui) {
    const json = { messages: 2, expired: 0, warnings: ['the queue has 1 of 2 messages'] };
    await ui.page.route(/\/import\?/, (route) => route.fulfill({ json }), { times: 1 });
    await ui.open('queues', '/', 'orders');
    await ui.openMenu();
    await ui.click('Import');
    await ui.dialog.getByLabel('File').setInputFiles({ name: 'two.jsonl', mimeType: 'text/plain', buffer: Buffer.from('{}') });
    await ui.submit(json.warnings[0]);
  },

  async 'a standby shows its lag and what it does not cover'(ui) {
    await ui.open('standby');
    await ui.sees('This cluster is not a standby.');

    const queue = { vhost: '/', name: 'unmirrored' };
    const lagging = { state: 'following', lag_seconds: 2.5, uncovered_queues: [queue], uncovered_queue_count: 1 };
    const json = { ...(await ui.api('GET', ['standby'])), ...lagging };
    await ui.page.route('**/api/standby', (route) => route.fulfill({ json }));
    await ui.page.reload();
    await ui.sees('2.5 s');
    await ui.sees('unmirrored');
    await ui.page.unroute('**/api/standby');
  },

  async 'the schedule shows its backups and the cause of a failure'(ui) {
    const good = { address: '/mnt/backups/20270102T060000Z-4f1c', updated_at: Date.now() };
    const json = { enabled: true, destination: '/mnt/backups', interval_seconds: 60, last_clean: good, last: { error: '<b>full</b>' } };
    await ui.page.route('**/api/backup-schedule', (route) => route.fulfill({ json }));
    const backups = [{ address: "/mnt/it's/old", state: 'clean', started: '2027-01-01T06:00:00Z', messages: 1, bytes: 1, own: false }];
    await ui.page.route('**/api/backup-schedule/backups', (route) => route.fulfill({ json: { backups } }));
    await ui.open('backups');
    await ui.sees(good.address);
    await ui.sees('not clean: <b>full</b>');
    await ui.sees("warren backup restore '/mnt/it'\\''s/old'");
    await ui.sees('Made by another cluster');
    await ui.sees('No manual backups on this node.');
    await ui.page.unroute('**/api/backup-schedule');
    await ui.page.unroute('**/api/backup-schedule/backups');
  },

  async 'a deleted queue comes back from a backup'(ui) {
    const { messages } = await ui.api('GET', ['queues', '/', 'parked']);
    await ui.open('backups');
    await ui.act('Create backup', { Name: 'nightly' });
    await ui.sees('create done');
    await ui.act('Verify');
    await ui.sees('verify done');
    await ui.api('DELETE', ['queues', '/', 'parked']);
    await ui.act('Restore', { 'Only the queue': 'parked' });
    await ui.sees('restore done');
    await ui.open('queues', '/', 'parked');
    await ui.seesStat('Ready', messages);
  },
};
