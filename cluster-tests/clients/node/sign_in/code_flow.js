'use strict';
// From the login page to the provider and back.

const assert = require('node:assert/strict');
const { CALLBACK } = require('./provider');

/** @typedef {import('./visitor').Visitor} Visitor */

/** Changes a parameter on the way to the provider. @type {(visitor: Visitor, name: string, value: string) => Promise<unknown>} */
const alterRequest = (visitor, name, value) =>
  visitor.page.route('**/api/oauth/authorize', async (route) => {
    const json = await (await route.fetch()).json();
    const url = new URL(json.url);
    url.searchParams.set(name, value);
    await route.fulfill({ json: { ...json, url } });
  });

/** @type {import('./visitor').Cases} */
module.exports = {
  // First, before the node has the provider's document.
  async 'a provider that is down is named, and passwords still work'(visitor, provider, { mixed }) {
    provider.failing = ['/.well-known/openid-configuration'];
    await visitor.page.goto(mixed);
    await visitor.start('mq');
    await visitor.sees(`no usable answer from ${provider.issuer}`);
    await visitor.logIn('guest');
    await visitor.isLoggedInAs('guest');
  },

  async 'a user reaches the requested page, works, and logs out at the provider'(visitor, _, { balanced }) {
    const reply = visitor.replyTo('callback');
    await visitor.signIn(`${balanced}#/vhosts`, 'alice');
    const { session } = await (await reply).json();
    await visitor.isLoggedInAs('alice');
    assert.equal(visitor.page.url(), `${balanced}#/vhosts`);
    await visitor.act('Add virtual host', { Name: 'by-alice' });
    await visitor.page.reload();
    await visitor.sees('by-alice');
    await visitor.click('Log out', visitor.page);
    await visitor.page.getByText('Sign out').waitFor();
    assert.equal(await visitor.statusOf(balanced, 'refresh', { session }), 401, 'the refresh token is revoked');
    await visitor.click('Sign out', visitor.page);
    await visitor.start();
    await visitor.identify('bob');
    await visitor.isLoggedInAs('bob');
  },

  async 'the page has no password form by default, and the API takes passwords'(visitor, _, { balanced, direct }) {
    await visitor.page.goto(`${balanced}login?strict_auth_mechanism=basic`);
    assert.deepEqual(await visitor.choices(), ['Log in with single sign-on']);
    const headers = { authorization: `Basic ${btoa('guest:guest')}` };
    assert.equal((await fetch(`${direct}api/whoami`, { headers })).status, 200);
    assert.equal((await fetch(`${balanced}api/whoami`, { headers })).status, 401, 'guest is remote behind a balancer');
  },

  async 'a public client signs in to another resource server'(visitor, provider, { mixed }) {
    await visitor.signIn(mixed, 'alice', '<b>Development</b>');
    await visitor.isLoggedInAs('alice');
    assert.equal(`${provider.requests[0].origin}/`, mixed);
  },

  async 'a reply with a wrong state or issuer, or that nobody asked for, is not redeemed'(visitor, provider, homes) {
    await visitor.page.goto(`${homes.balanced}${CALLBACK}?code=c&state=s`);
    await visitor.sees('not started in this tab');
    const leaving = visitor.page.waitForRequest(/code_challenge=/);
    await visitor.start();
    await visitor.page.getByLabel('Account').waitFor();
    const state = new URL((await leaving).url()).searchParams.get('state');
    await visitor.page.goto(`${homes.balanced}${CALLBACK}?code=c&state=${state}&iss=other`);
    await visitor.sees('wrong or missing iss');
    await alterRequest(visitor, 'state', 'other');
    await visitor.signIn(homes.balanced, 'alice');
    await visitor.sees('wrong or missing state');
    assert.deepEqual(provider.requests, []);
  },

  async 'a code for another challenge or nonce is refused'(visitor, _, { balanced }) {
    await alterRequest(visitor, 'code_challenge', 'c'.repeat(43));
    await visitor.signIn(balanced, 'alice');
    await visitor.sees('invalid_grant');
    await alterRequest(visitor, 'nonce', 'other');
    await visitor.start();
    await visitor.sees('wrong or missing nonce');
  },

  async 'an expired token is refused'(visitor, provider, { balanced }) {
    provider.lifetime = -1;
    await visitor.signIn(balanced, 'alice');
    await visitor.sees("does not accept the identity provider's access token");
  },

  async 'a refused user learns why, and can choose another account'(visitor, _, { balanced }) {
    await visitor.signIn(balanced, 'banned');
    await visitor.sees('access_denied: <b>not you</b>');
    await visitor.signIn(balanced, 'untagged');
    await visitor.sees("the token of 'untagged' has no tag");
    await visitor.start();
    await visitor.identify('alice');
    await visitor.isLoggedInAs('alice');
  },

  async 'invalid steps are refused'(visitor, _, { balanced: home }) {
    for (const change of [{ resource: 'other' }, { home: 'javascript:/' }, { home: `${home}?/` }, { home: 1 }]) {
      assert.equal(await visitor.statusOf(home, 'authorize', { resource: 'mq', home, ...change }), 400);
    }
    const started = await visitor.page.request.post(`${home}api/oauth/authorize`, { data: { resource: 'mq', home } });
    for (const session of ['', 'warren.x', (await started.json()).attempt]) {
      assert.equal(await visitor.statusOf(home, 'refresh', { session }), 401);
    }
  },
};
