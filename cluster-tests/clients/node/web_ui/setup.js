'use strict';
// From the first login to a virtual host for the other cases.

const assert = require('node:assert/strict');
const { VHOST, MARKUP } = require('./driver');

/** @type {import('./driver').Cases} */
module.exports = {
  async 'a login leads to the requested page'(ui) {
    const response = await ui.page.goto(`${ui.options.url}#/migration`);
    assert.match(response.headers()['content-security-policy'], /^(?!.*unsafe).*default-src 'self'/);
    await ui.main.locator('[name=username]:focus').waitFor();
    await ui.logIn('guest', 'wrong');
    await ui.sees('Login failed');
    await ui.logIn('guest');
    await ui.sees('not started');
    const [{ name, path, httpOnly, sameSite }, ...others] = await ui.page.context().cookies();
    assert.deepEqual([name, path, httpOnly, sameSite, others], ['auth', '/api', true, 'Strict', []]);
  },

  async 'a migration is started and followed to its end'(ui) {
    await ui.act('Start migration');
    await ui.sees('finished');
    await ui.sees('Rows copied');
  },

  async 'a feature flag is enabled by its button'(ui) {
    await ui.open('feature-flags');
    await ui.sees('Some stable flags are disabled');
    const flag = ui.row('track_qq_members_uids');
    await ui.click('Enable all stable');
    await ui.sees(/This enables .*track_qq_members_uids/, ui.dialog);
    await ui.click('Cancel', ui.dialog);
    await ui.act('Enable', {}, flag);
    await ui.sees(/^enabled$/, flag);
  },

  async 'a virtual host is added and selected'(ui) {
    await ui.open('vhosts');
    await ui.act('Add virtual host', { Name: VHOST, Description: MARKUP });
    await ui.row(MARKUP).getByRole('link', { name: VHOST }).click();
    await ui.act('Set permissions', { User: 'guest' });
    await ui.sees('guest', ui.card('Permissions'));
    await ui.page.getByLabel('Show virtual host').selectOption(VHOST);
    await ui.open('queues');
    await ui.sees('No queues.');
  },
};
