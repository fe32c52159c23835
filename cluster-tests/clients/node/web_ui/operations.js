'use strict';
// Definitions, users and the cluster view.

const assert = require('node:assert/strict');
const amqp = require('amqplib');
const { once } = require('node:events');
const { buffer } = require('node:stream/consumers');
const { VHOST, QUEUE } = require('./driver');
const { fill, keepOneCopy, take } = require('./queues');

/** At one a second, their redrive outlasts the suite's time limit. */
const LETTERS = 600;
const NO_DIALOG = { 'x-requested-with': 'test' };

/** @type {import('./driver').Cases} */
module.exports = {
  async 'exported definitions restore a deleted queue'(ui) {
    await ui.open('');
    const [download] = await Promise.all([ui.page.waitForEvent('download'), ui.act('Export definitions')]);
    const file = {
      name: download.suggestedFilename(),
      mimeType: 'application/json',
      buffer: await buffer(await download.createReadStream()),
    };
    await ui.open('queues', VHOST, QUEUE);
    await ui.openMenu();
    await ui.act('Delete');
    await ui.open('queues', VHOST, QUEUE);
    await ui.sees('Not found');
    await ui.open('');
    await ui.click('Import definitions');
    await ui.dialog.getByLabel('File').setInputFiles(file);
    await ui.submit();
    assert.equal((await ui.api('GET', ['queues', VHOST, QUEUE])).type, 'quorum');
  },

  async 'adding a user does not overwrite one'(ui) {
    await ui.open('users');
    await ui.click('Add user');
    await ui.fill({ Name: 'guest', Password: 'monitor', 'Repeat password': 'monitor' });
    await ui.submit('This name is taken');
    await ui.fill({ Name: 'monitor' });
    await ui.submit();
    await ui.act('Edit user', { Tags: 'monitoring' });
  },

  async 'tags decide what a user sees, and a new password ends the session'(ui) {
    await ui.open('');
    const statusWithCookie = () =>
      ui.page.evaluate(async (headers) => (await fetch('api/whoami', { headers })).status, NO_DIALOG);
    assert.equal(await statusWithCookie(), 200);
    const cleared = ui.page.waitForResponse((response) => response.request().method() === 'DELETE');
    await ui.click('Log out', ui.page);
    await cleared;
    assert.equal(await statusWithCookie(), 401);
    await ui.logIn('monitor');
    await ui.card('Nodes').waitFor();
    assert.doesNotMatch(await ui.main.innerText(), /Export definitions/);
    await ui.api('PUT', ['users', 'monitor'], { password: 'changed', tags: 'management' });
    await ui.page.keyboard.press('r');
    await ui.sees('Your session has ended');
    await ui.logIn('monitor', 'changed');
    await ui.sees('Queued messages');
    assert.equal(await ui.card('Nodes').count(), 0);
    await ui.open('users');
    await ui.sees('Access refused');
    await ui.click('Log out', ui.page);
    await ui.logIn('guest');
    await ui.sees('Add user');
  },

  async 'a virtual host is limited, protected and deleted by its name'(ui) {
    await ui.api('PUT', ['vhosts', 'old'], {});
    await ui.open('limits');
    await ui.act('Set virtual host limit', { Limit: 'max-queues', Value: '77' });
    await ui.act('Delete', {}, ui.row('77'));
    await ui.sees('No virtual host limits.');
    await ui.open('vhosts', 'old');
    await ui.act('Edit virtual host', { Description: 'Retired' });
    await ui.sees('Retired');
    await ui.act('Protect');
    await ui.act('Unprotect');
    await ui.click('Delete');
    await ui.fill({ 'Type its name to confirm': 'new' });
    await ui.submit('does not match');
    await ui.fill({ 'Type its name to confirm': 'old' });
    await ui.submit();
    await ui.open('vhosts', 'old');
    await ui.sees('Not found');
  },

  async 'a node is drained and revived'(ui) {
    const nodes = await ui.api('GET', ['nodes']);
    await ui.open('nodes', nodes[1].name);
    await ui.sees(/\d (B|KiB|MiB)/, ui.row(nodes[0].name, ui.card('Cluster links')));
    await ui.sees(/\d ms/, ui.row('sync', ui.card('Disk operations')));
    await ui.act('Drain');
    await ui.sees('maintenance');
    await ui.act('Revive');
    await ui.sees('running');
  },

  async 'a slow redrive runs on the node that is about to die'(ui) {
    const third = await ui.connect(2);
    await third.assertQueue('letters', { arguments: { 'x-queue-type': 'quorum' } });
    await third.assertQueue('failing', { deadLetterExchange: '', deadLetterRoutingKey: 'letters' });
    await fill(third, 'failing', Array(LETTERS).fill('x'));
    third.nack((await take(third, 'failing', LETTERS)).at(-1), true, false);
    await ui.open('queues', '/', 'letters');
    await ui.seesStat('Ready', LETTERS);
    await new Promise((resolve) => third.connection.close(resolve));
    await ui.act('Redrive', { 'Per second': '1' });
    await ui.sees(/running\s+\d+\s+redriven/, ui.card('Jobs'));
  },

  async 'after a node dies, the others are not safe to stop'(ui) {
    const third = await ui.connect(2);
    await keepOneCopy(ui, 'stranded');
    await third.assertQueue('stranded');
    await third.assertQueue('taken-over', { arguments: { 'x-queue-type': 'quorum' } });
    await new Promise((resolve) => third.connection.close(resolve));
    await ui.open('nodes');
    const nodes = ui.card('Nodes');
    await nodes.getByText('safe to stop').nth(2).waitFor();
    process.kill(Number(ui.options['third-pid']), 'SIGKILL');
    await nodes.getByText('do not stop').nth(1).waitFor();
    await ui.sees('degraded', ui.row(QUEUE, ui.main.getByRole('table', { name: 'groups' })));
    await ui.card('Map').locator('line.down').nth(1).waitFor({ state: 'attached' });
    await ui.row('down', nodes).getByRole('link').click();
    await ui.sees('is down or unreachable');
    await ui.open('queues');
    await ui.sees('2 of 3 up', ui.row('taken-over'));
    await ui.open('history');
    await ui.sees('node.failover');
    await ui.sees(`The entries of ${(await ui.api('GET', ['nodes'])).find(({ running }) => !running).name} are missing`);
    await ui.open('');
    await ui.sees(/stranded\s*unavailable\s*Its node is down/, ui.card('Needs attention'));
    await ui.card('Queued messages').getByLabel('Chart range').selectOption('600');
    await ui.sees('The shaded period is incomplete', ui.card('Queued messages'));
    for (const page of ['', 'attention']) {
      await ui.open(page);
      await ui.sees('node down', ui.card('Cluster health'));
      await ui.sees(/warren /, ui.card('Cluster health').locator('code'));
    }
    await ui.fitsPhone();
  },

  async 'a redrive whose node was lost is shown as failed'(ui) {
    await ui.open('queues', '/', 'letters');
    await ui.sees(/failed\s+\d+\s+redriven/, ui.card('Jobs'));
    await ui.sees('Its node no longer reports it', ui.card('Jobs'));
  },

  async 'the deletion of a queue whose node is dead does not call it empty'(ui) {
    await ui.open('queues', '/', 'stranded');
    await ui.openMenu();
    await ui.click('Delete');
    await ui.sees('may have any number of messages', ui.dialog);
  },

  async 'publishes for the queue of a dead node show as dropped'(ui) {
    const connection = await amqp.connect(`amqp://127.0.0.1:${ui.ports[1]}`);
    for (const body of ['a', 'b', 'c']) {
      const withoutConfirms = await connection.createChannel();
      const closed = once(withoutConfirms, 'error');
      withoutConfirms.sendToQueue('stranded', Buffer.from(body));
      const [error] = await closed;
      assert.match(error.message, /a publish without a confirm was dropped/);
    }
    await ui.open('queues', '/', 'stranded');
    await ui.seesStat('Dropped', 3);
    await ui.sees('Published while the queue was unavailable', ui.card('Dropped messages'));
    await ui.sees('It dropped 3 messages that arrived while it was unavailable');
  },

  async 'the plan to decommission a dead node names the queue that would be lost'(ui) {
    await ui.open('nodes');
    await ui.click('Decommission');
    const consent = ui.dialog.getByLabel('only copy');
    assert.equal(await consent.count(), 0);
    for (const label of ['(down)', 'fewer replicas']) await ui.dialog.getByLabel(label).check();
    await ui.submit("'stranded'");
    await consent.check();
    await ui.submit("durable queue 'stranded' in vhost '/' is deleted");
    await ui.click('Cancel', ui.dialog);
  },
};
