'use strict';
// Forms start from the present values, and what is shown is exact or says what it leaves out.

const assert = require('node:assert/strict');
const { buffer } = require('node:stream/consumers');
const { declare, fill, take } = require('./queues');

/** @typedef {import('./driver').Ui} Ui */

const LARGE_INTEGER = '9007199254740993';

/** @type {(ui: Ui, ...labels: string[]) => Promise<string[]>} */
const valuesOf = (ui, ...labels) =>
  Promise.all(labels.map((label) => ui.dialog.getByLabel(label, { exact: true }).last().inputValue()));

/** @type {import('./driver').Cases} */
module.exports = {
  async 'the form for permissions shows those that it would replace'(ui) {
    await ui.api('PUT', ['users', 'narrow'], { password_hash: '', tags: '' });
    await ui.open('users', 'narrow');
    const patterns = { configure: '', write: '^orders$', read: '^replies$' };
    await ui.api('PUT', ['permissions', '/', 'narrow'], patterns);
    await ui.click('Set permissions');
    assert.deepEqual(await valuesOf(ui, 'Configure', 'Write', 'Read'), Object.values(patterns));

    await ui.open('vhosts', '/');
    await ui.click('Set permissions');
    await ui.fill({ User: 'narrow' });
    await ui.sees('This replaces what narrow has in /', ui.dialog);
    await ui.fill({ Read: '^all' });
    await ui.submit();
    const { configure, write, read } = await ui.api('GET', ['permissions', '/', 'narrow']);
    assert.deepEqual({ configure, write, read }, { ...patterns, read: '^all' });
  },

  async 'a form starts from what was changed after its page was loaded'(ui) {
    await ui.open('users', 'narrow');
    await ui.api('PUT', ['users', 'narrow'], { password_hash: '', tags: 'monitoring' });
    await ui.click('Edit user');
    assert.deepEqual(await valuesOf(ui, 'Tags'), ['monitoring']);
    assert(await ui.dialog.getByLabel('No password').isChecked());

    await ui.api('PUT', ['vhosts', 'typed'], {});
    await ui.open('vhosts', 'typed');
    await ui.api('PUT', ['vhosts', 'typed'], { description: 'Later', default_queue_type: 'quorum' });
    await ui.click('Edit virtual host');
    assert.deepEqual(await valuesOf(ui, 'Description', 'Default queue type'), ['Later', 'quorum']);

    await ui.open('limits');
    // The UI keeps the names of the virtual hosts for a minute.
    await ui.page.reload();
    await ui.api('PUT', ['vhost-limits', 'typed', 'max-queues'], { value: 7 });
    await ui.click('Set virtual host limit');
    await ui.fill({ 'Virtual host': 'typed', Limit: 'max-queues' });
    assert.deepEqual(await valuesOf(ui, 'Value'), ['7']);

    await ui.open('policies');
    await ui.api('PUT', ['policies', '/', 'cap'], { pattern: '^capped$', priority: 4, definition: { 'max-length': 9 } });
    await ui.click('Edit', ui.row('^capped$'));
    assert.deepEqual(await valuesOf(ui, 'Priority', 'Value'), ['4', '9']);
  },

  async 'adding what exists says so'(ui) {
    const [{ name: node }] = await ui.api('GET', ['nodes']);
    await declare(await ui.connect(0), 'replicated', 'quorum');
    const password = { Password: 'other', 'Repeat password': 'other' };
    for (const [page, button, values, refusal] of [
      [['queues'], 'Add queue', { Name: 'parked' }, 'This name is taken'],
      [['exchanges'], 'Add exchange', { Name: 'morgue' }, 'This name is taken'],
      [['users'], 'Add user', { Name: 'narrow', ...password }, 'This name is taken'],
      [['vhosts'], 'Add virtual host', { Name: 'typed' }, 'This name is taken'],
      [['queues', '/', 'parked'], 'Add binding', { 'From exchange': 'morgue', 'Routing key': 'parked' }, 'exists already'],
      [['queues', '/', 'replicated'], 'Add replica', { Node: node }, 'has a replica already'],
    ]) {
      await ui.open(...page);
      await ui.click(button);
      await ui.fill(values);
      await ui.submit(refusal);
    }
  },

  async 'a removed message is shown whole, and stays when the next one is taken'(ui) {
    const channel = await ui.connect(0);
    const large = `${'word '.repeat(12_000)}end`;
    await declare(channel, 'large', 'classic');
    await fill(channel, 'large', [large, 'next']);
    await ui.open('queues', '/', 'large');
    await ui.click('Peek');
    await ui.sees('These are the first 50,000 of 60,003 bytes.', ui.dialog);
    await ui.click('Close', ui.dialog);

    await ui.openMenu();
    await ui.click('Get');
    await ui.fill({ Then: 'ack_requeue_false' });
    for (const result of ['Removed message 1', 'Removed message 2', 'No ready messages.']) await ui.submit(result);
    assert.deepEqual(await ui.dialog.locator('pre').allTextContents(), ['next', large]);
    assert.doesNotMatch(await ui.dialog.innerText(), /truncated/);
    const first = ui.dialog.getByRole('region', { name: 'Removed message 1' });
    const [download] = await Promise.all([ui.page.waitForEvent('download'), ui.click('Save payload', first)]);
    assert.equal(String(await buffer(await download.createReadStream())), large);
  },

  async 'a 64-bit integer keeps its digits from a form to a peek'(ui) {
    await ui.open('queues', '/', 'large');
    await ui.click('Publish');
    await ui.click('+ Add', ui.dialog.getByRole('group', { name: 'Headers' }));
    await ui.fill({ Key: 'order', 'Value type': 'number', Value: `${LARGE_INTEGER}0000` });
    await ui.submit('too large');
    await ui.fill({ Value: LARGE_INTEGER });
    await ui.submit('Published and confirmed');
    await ui.click('Close', ui.dialog);
    await ui.click('Peek');
    await ui.sees(`order: ${LARGE_INTEGER}`, ui.dialog);
    await ui.click('Close', ui.dialog);
    await ui.click('Messages');
    await ui.fill({ 'Search messages': LARGE_INTEGER }, ui.main);
    await ui.sees('1 found');
  },

  async 'dead letters are reported after a move, and no longer after a redrive'(ui) {
    const channel = await ui.connect(0);
    for (const queue of ['work.dead', 'work.aside']) await declare(channel, queue, 'classic');
    await declare(channel, 'work', 'quorum', { deadLetterExchange: '', deadLetterRoutingKey: 'work.dead' });
    await fill(channel, 'work', ['job']);
    channel.reject((await take(channel, 'work', 1))[0], false);
    await ui.page.getByLabel('Refresh').selectOption('5');

    await ui.open('queues', '/', 'work.dead');
    await ui.sees('It has 1 dead letter');
    await ui.act('Move', { 'To queue': 'work.aside' });
    await ui.sees(/completed\s+1\s+moved/);
    await ui.open('queues', '/', 'work.aside');
    await ui.sees('It has 1 dead letter');
    await ui.act('Redrive');
    await ui.sees(/completed\s+1\s+redriven/);
    await ui.open('queues', '/', 'work');
    await ui.sees('It has 1 ready message');
  },

  async 'a search lists the exact match first, and counts what it leaves out'(ui) {
    const names = [...Array.from({ length: 9 }, (_, n) => `${n}.a+b`), 'a+b'];
    await ui.api('POST', ['definitions'], { exchanges: names.map((name) => ({ vhost: '/', name, type: 'direct' })) });
    await ui.api('PUT', ['queues', '/', 'not-a+b'], { durable: true });
    await ui.open('policies');
    await ui.page.keyboard.type('/a+b');
    await ui.sees('4 more not shown', ui.dialog);
    await ui.page.keyboard.press('Enter');
    await ui.main.getByRole('heading', { name: 'a+b', exact: true }).waitFor();
  },

  async 'a shovel that cannot connect needs attention until it is edited'(ui) {
    const remote = (password) => `amqp://guest:${password}@127.0.0.1:${ui.ports[0]}`;
    const value = { 'src-uri': remote('guest'), 'src-queue': 'outgoing', 'dest-uri': remote('misspelt'), 'dest-queue': 'arrived' };
    await ui.api('PUT', ['parameters', 'shovel', '/', 'stuck'], { value });
    await ui.open('');
    await ui.sees(/stuck\s*shovel failing/, ui.card('Needs attention'));
    await ui.open('attention');
    await ui.card('Shovels and federation links').getByRole('link', { name: 'stuck' }).click();

    await ui.click('Edit', ui.row('stuck', ui.card('Definitions')));
    assert.deepEqual(await valuesOf(ui, 'dest-uri'), [`amqp://127.0.0.1:${ui.ports[0]}`]);
    await ui.fill({ 'dest-uri': remote('guest') });
    await ui.submit();
    await ui.sees('running', ui.row('stuck', ui.card('Status')));
    const saved = await ui.api('GET', ['parameters', 'shovel', '/', 'stuck']);
    assert.deepEqual(saved.value, { ...value, 'dest-uri': remote('guest') });
    await ui.open('attention');
    assert.equal(await ui.card('Shovels and federation links').count(), 0);
    await ui.api('DELETE', ['parameters', 'shovel', '/', 'stuck']);
  },

  async 'the password of a malformed URI is hidden'(ui) {
    await ui.open('shovels');
    await ui.click('Add shovel');
    await ui.fill({ Name: 'typo', Source: 'a', Destination: 'b', 'Destination URI': 'amqp:/user:hunter2@127.0.0.1' });
    await ui.submit('dest-uri');
    assert.doesNotMatch(await ui.dialog.innerText(), /hunter2/);

    // An import stores a definition that is not valid.
    const malformed = ['amqp:/u:hunter2@', 'u:hunter2@', 'amqp://u:hunter2/', 'amqp://u:hunter2?x@'].map((start) => `${start}127.0.0.1`);
    const value = { 'src-uri': malformed, 'dest-uri': 'amqps://u:hunter2@[::1]:5671/v?password=hunter2' };
    await ui.api('POST', ['definitions'], { parameters: [{ component: 'shovel', vhost: '/', name: 'typo', value }] });
    await ui.open('shovels');
    await ui.sees('terminated', ui.row('typo', ui.card('Status')));
    await ui.sees('dest-uri: amqps://[::1]:5671/v');
    assert.doesNotMatch(await ui.main.innerText(), /hunter2/);
    await ui.click('Edit');
    assert.doesNotMatch(String(await valuesOf(ui, 'src-uri', 'dest-uri')), /hunter2/);

    await ui.api('PUT', ['users', 'viewer'], { password: 'viewer', tags: 'policymaker' });
    const headers = { authorization: `Basic ${btoa('viewer:viewer')}` };
    const shown = await (await fetch(`${ui.options.url}api/parameters/shovel/%2F/typo`, { headers })).json();
    assert.doesNotMatch(JSON.stringify(shown.value), /hunter2/);
    await ui.api('DELETE', ['parameters', 'shovel', '/', 'typo']);
  },
};
