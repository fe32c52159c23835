'use strict';
// Lists, the keyboard, themes and error states.

const assert = require('node:assert/strict');
const { VHOST, QUEUE } = require('./driver');

/** @type {import('./driver').Cases} */
module.exports = {
  async 'every section loads'(ui) {
    const targets = await ui.page.locator('nav a').evaluateAll((links) => links.map((link) => link.hash.slice(2)));
    assert(targets.includes('federation'));
    const cluster = await ui.api('GET', ['cluster-name']);
    for (const target of targets) {
      await ui.open(target);
      await ui.sees(cluster.name, ui.page.locator('.topbar'));
      assert.equal(await ui.main.locator('h1').innerText(), await ui.page.locator('[aria-current=page]').innerText());
    }
  },

  async 'paging, sorting and filtering survive a reload'(ui) {
    await Promise.all(
      Array.from({ length: 60 }, (_, n) => ui.api('PUT', ['exchanges', VHOST, `x${100 + n}`], { type: 'direct' })),
    );
    await ui.open('exchanges');
    await ui.main.getByLabel('Regex').check();
    await ui.fill({ 'Filter exchanges': '(' }, ui.main);
    await ui.main.getByRole('alert').waitFor();
    await ui.fill({ 'Filter exchanges': '^x\\d+$' }, ui.main);
    await ui.sees('1–50 of 60');
    for (const order of ['ascending', 'descending']) {
      await ui.main.locator('th button').first().click();
      await ui.main.locator(`[aria-sort=${order}]`).waitFor();
    }
    await ui.click('Next');
    await ui.page.reload();
    await ui.sees('51–60 of 60');
    assert.equal(await ui.main.locator('td').first().innerText(), 'x109');
  },

  async 'a script that fails to load leaves a hint'(ui) {
    const hint = ui.page.getByText('reload the page');
    await ui.page.route('**/js/routes.js', (route) => route.abort());
    await ui.page.reload();
    await hint.waitFor();
    await ui.page.unrouteAll();
    await ui.page.reload();
    await ui.sees('51–60 of 60');
    assert.equal(await hint.count(), 0);
  },

  async 'the keyboard finds a queue'(ui) {
    await ui.page.keyboard.type('gp');
    await ui.sees('Operator policies');
    await ui.page.keyboard.type('/onerror');
    await ui.sees(QUEUE, ui.dialog);
    await ui.page.keyboard.press('Enter');
    await ui.main.getByRole('heading', { name: QUEUE }).waitFor();
  },

  async 'the dark theme changes the colours'(ui) {
    const background = () => ui.page.locator('body').evaluate((body) => globalThis.getComputedStyle(body).background);
    const light = await background();
    await ui.page.getByLabel('Theme').selectOption('dark');
    await ui.page.locator('[data-theme=dark]').waitFor();
    assert.notEqual(await background(), light);
  },

  async 'an outage keeps the last data and marks it as old'(ui) {
    await ui.main.focus();
    await ui.page.context().setOffline(true);
    await ui.page.keyboard.press('r');
    await ui.sees('Showing data from');
    await ui.sees(QUEUE);
    await ui.page.context().setOffline(false);
    await ui.page.keyboard.press('r');
    await ui.main.getByRole('alert').waitFor({ state: 'detached' });
  },
};
