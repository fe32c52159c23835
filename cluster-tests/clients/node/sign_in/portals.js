'use strict';
// Users whom a portal or a proxy sends.

const assert = require('node:assert/strict');

/** Submits a form on the portal's site. @type {(visitor: import('./visitor').Visitor, issuer: string, home: string, token: string) => Promise<void>} */
const postToken = async ({ page }, issuer, home, token) => {
  await page.goto(`${issuer}/portal`);
  await page.setContent(`<form method="post" action="${home}login"><button name="access_token" value="${token}">Go`);
  await page.getByRole('button').click();
};

/** @type {import('./visitor').Cases} */
module.exports = {
  async 'a portal posts a token, where that is configured'(visitor, provider, { mixed, balanced }) {
    await postToken(visitor, provider.issuer, balanced, provider.portalToken('carol', 'mq'));
    await visitor.sees('is not idp_initiated');
    await postToken(visitor, provider.issuer, mixed, provider.portalToken('carol', 'other'));
    await visitor.sees('does not accept');
    await visitor.start('portal');
    await visitor.page.waitForURL(`${provider.issuer}/portal`);
    await postToken(visitor, provider.issuer, mixed, provider.portalToken('carol'));
    await visitor.isLoggedInAs('carol');
    assert.equal(visitor.page.url(), mixed);
    await visitor.click('Log out', visitor.page);
    await visitor.page.waitForURL(`${provider.issuer}/portal`);
  },

  async 'a proxy adds a token'(visitor, provider, { mixed }) {
    await visitor.page.setExtraHTTPHeaders({ authorization: `Bearer ${provider.portalToken('dave')}` });
    assert.equal((await visitor.page.goto(mixed)).headers()['cache-control'], 'no-store');
    await visitor.isLoggedInAs('dave');
  },

  async 'a link narrows or orders the ways to log in'(visitor, provider, { mixed }) {
    const resources = ['<b>Development</b>', 'portal', 'mq'].map((label) => `Log in with ${label}`);
    for (const [query, expected] of [
      ['strict_auth_mechanism=oauth2:dev', [resources[0]]],
      ['preferred_auth_mechanism=basic', ['Log in', ...resources]],
      ['strict_auth_mechanism="><main><button>', [...resources, 'Log in']],
      [`access_token=${provider.portalToken('carol')}`, [...resources, 'Log in']],
    ]) {
      await visitor.page.goto(`${mixed}login?${query}`);
      assert.deepEqual(await visitor.choices(), expected);
    }
  },
};
