'use strict';
// Saving a form changes only what its user meant to change.

const assert = require('node:assert/strict');
const { declare, fill } = require('./queues');

/** @typedef {import('./driver').Ui} Ui */

const UPSTREAM = ['parameters', 'federation-upstream', '/', 'far'];
const ALL = { configure: '.*', write: '.*', read: '.*' };

/** A URI of this cluster as another broker would use it. @type {(ui: Ui, credentials?: string) => string} */
const remote = (ui, credentials = '') => `amqp://${credentials}127.0.0.1:${ui.ports[0]}/far`;

/** @param {Ui} ui */
const editUpstream = async (ui) => {
  await ui.open('federation');
  await ui.click('Edit', ui.card('Upstreams'));
};

/** @param {Ui} ui */
const savedUpstream = async (ui) => (await ui.api('GET', UPSTREAM)).value;

/** @type {(ui: Ui, user: string) => Promise<void>} */
const switchTo = async (ui, user) => {
  await ui.open('');
  const cleared = ui.page.waitForResponse((response) => response.request().method() === 'DELETE');
  await ui.click('Log out', ui.page);
  await cleared;
  await ui.logIn(user);
  await ui.sees('Queued messages');
};

/** @type {import('./driver').Cases} */
module.exports = {
  async 'a federation link that fails needs attention until its upstream is edited'(ui) {
    await ui.api('PUT', ['vhosts', 'far'], {});
    await ui.api('PUT', ['permissions', 'far', 'guest'], ALL);
    await ui.api('PUT', ['exchanges', '/', 'federated'], { type: 'topic' });
    await ui.api('PUT', UPSTREAM, { value: { uri: remote(ui, 'guest:misspelt@'), 'max-hops': 2 } });
    await ui.api('PUT', ['policies', '/', 'far'], { pattern: '^federated$', definition: { 'federation-upstream': 'far' } });
    await ui.open('attention');
    await ui.sees(/link from far reports.*ACCESS_REFUSED/, ui.card('Shovels and federation links'));
    assert.doesNotMatch(await ui.main.innerText(), /misspelt/);

    await editUpstream(ui);
    await ui.fill({ uri: remote(ui, 'guest:guest@') });
    await ui.submit();
    await ui.sees('running', ui.card('Links'));
    assert.deepEqual(await savedUpstream(ui), { uri: remote(ui, 'guest:guest@'), 'max-hops': 2 });
    await ui.open('attention');
    assert.equal(await ui.card('Shovels and federation links').count(), 0);
    await ui.api('DELETE', ['policies', '/', 'far']);
  },

  async 'a URI keeps its credentials when another is added, and loses them only after a question'(ui) {
    const added = `${remote(ui, 'guest:guest@')}ther`;
    await editUpstream(ui);
    await ui.fill({ uri: `${remote(ui)}ther` });
    await ui.submit('The new uri has no user name and password.');
    await ui.fill({ uri: `${added} ${remote(ui)}` });
    await ui.submit();
    assert.deepEqual((await savedUpstream(ui)).uri, [added, remote(ui, 'guest:guest@')]);
  },

  async 'a policymaker is told that saving removes the hidden parts of a URI'(ui) {
    await ui.api('PUT', ['users', 'maker'], { password: 'maker', tags: 'policymaker' });
    await ui.api('PUT', ['permissions', '/', 'maker'], ALL);
    await switchTo(ui, 'maker');
    await editUpstream(ui);
    await ui.sees('Saving removes the hidden credentials and options', ui.dialog);
    await ui.sees(`Now: ${remote(ui)}`, ui.dialog);
    await ui.fill({ uri: remote(ui), Value: '3' });
    await ui.submit('The new uri has no user name and password.');
    await ui.fill({ uri: remote(ui, 'maker:maker@') });
    await ui.submit();
    assert.deepEqual(await savedUpstream(ui), { uri: remote(ui, 'maker:maker@'), 'max-hops': 3 });
    await switchTo(ui, 'guest');
  },

  async 'a policymaker who saves a local shovel keeps the user that it runs as'(ui) {
    const shovel = ['parameters', 'shovel', '/', 'near'];
    const ends = { 'src-uri': 'amqp://maker:maker@', 'src-queue': 'near-in', 'dest-uri': 'amqp://', 'dest-queue': 'near-out' };
    await ui.api('PUT', shovel, { value: ends });
    await switchTo(ui, 'maker');
    await ui.open('shovels');
    await ui.click('Edit', ui.card('Definitions'));
    await ui.fill({ 'dest-uri': 'amqp://maker@' });
    await ui.submit();
    assert.deepEqual((await ui.api('GET', shovel)).value, { ...ends, 'dest-uri': 'amqp://maker@' });
    await ui.api('DELETE', shovel);
    await switchTo(ui, 'guest');
  },

  async 'saving a form does not bring back what was deleted meanwhile'(ui) {
    const policy = ['policies', '/', 'brief'];
    await ui.api('PUT', policy, { pattern: '^brief$', definition: { 'max-length': 1 } });
    for (const [page, button, scope, resource] of [
      [['users', 'maker'], 'Edit user', ui.main, ['users', 'maker']],
      [['federation'], 'Edit', ui.card('Upstreams'), UPSTREAM],
      [['policies'], 'Edit', ui.row('^brief$'), policy],
      [['vhosts', 'far'], 'Edit virtual host', ui.main, ['vhosts', 'far']],
    ]) {
      await ui.open(...page);
      await ui.click(button, scope);
      await ui.dialog.waitFor();
      await ui.api('DELETE', resource);
      await ui.submit('It has been deleted meanwhile');
      await assert.rejects(ui.api('GET', resource), /not.found/i);
    }
  },

  async 'deleting your own user says so'(ui) {
    await ui.open('users', 'guest');
    await ui.click('Delete');
    await ui.sees('You are logged in as this user', ui.dialog);
  },

  async 'a policy whose name is taken is refused before a loss has to be accepted'(ui) {
    const channel = await ui.connect(0);
    await declare(channel, 'growing', 'classic');
    await fill(channel, 'growing', ['first', 'second'], { messageId: 'early' });
    await ui.api('PUT', ['policies', '/', 'taken'], { pattern: '^taken$', definition: { 'max-length': 1 } });
    await ui.open('policies');
    await ui.click('Add policy');
    await ui.click('max-length', ui.dialog);
    await ui.fill({ Value: '1', Name: 'taken', Pattern: '^growing$' });
    await ui.sees('This name is taken', ui.dialog.getByRole('region', { name: 'Changes' }));
    await ui.submit('This name is taken');
    await ui.sees('This name is taken', ui.dialog.locator('footer + .notice'));
  },

  async 'other arrivals do not stop the deletion of one message ID'(ui) {
    await ui.open('queues', '/', 'growing');
    await ui.openMenu();
    await ui.click('Delete messages');
    await ui.sees('2 waiting messages', ui.dialog);
    await fill(await ui.connect(0), 'growing', Array(50).fill('later'));
    await ui.fill({ 'Message ID': 'early' });
    await ui.submit();
    await ui.sees(/completed\s+2\s+deleted/);
  },
};
