'use strict';
// How a session is renewed, and how it ends.

const assert = require('node:assert/strict');
const { LIFETIME_S } = require('./provider');
const { Visitor } = require('./visitor');

/** Long enough for a busy node to verify the token. */
const BRIEF_S = 8;

/** @type {import('./visitor').Cases} */
module.exports = {
  async 'two tabs renew a token once, before it expires'(visitor, provider, { balanced }) {
    const context = visitor.page.context();
    await context.clock.install();
    await visitor.signIn(balanced, 'alice');
    await visitor.isLoggedInAs('alice');
    const second = new Visitor(await context.newPage());
    await second.page.goto(balanced);
    await second.isLoggedInAs('alice');
    // The second round needs the refresh token from the first.
    for (const [round, page] of ['users', 'vhosts'].entries()) {
      const renewed = context.waitForEvent('response', (response) => response.url().endsWith('/oauth/refresh'));
      await context.clock.setSystemTime(Date.now() + (round + 1) * LIFETIME_S * 1000);
      await Promise.all([visitor.open(page), second.open(page)]);
      await renewed;
      await visitor.page.evaluate(() => globalThis.navigator.locks.request('warren:renewal', () => {}));
    }
    const requests = provider.requests.map(({ type, status }) => `${type} ${status}`);
    assert.deepEqual(requests, ['authorization_code 200', 'refresh_token 200', 'refresh_token 200']);
  },

  async 'a session outlasts an outage of the provider in which its token expires'(visitor, provider, { balanced }) {
    provider.lifetime = BRIEF_S;
    await Promise.all([visitor.replyTo('callback'), visitor.signIn(balanced, 'alice')]);
    provider.failing = ['/token'];
    await visitor.sees(`no usable answer from ${provider.issuer}/token`);
    provider.reset();
    await visitor.open('users');
    await visitor.sees('Add user');
  },

  async 'a session ends if it is revoked, cannot be renewed, or times out'(revoked, provider, { balanced, brief }) {
    const browser = revoked.page.context().browser();
    const [timedOut, unrenewable] = [await Visitor.arrive(browser), await Visitor.arrive(browser)];
    const enter = async (visitor, home) =>
      (await Promise.all([visitor.replyTo('callback'), visitor.signIn(home, 'alice')]))[0].json();
    const { session } = await enter(timedOut, brief);
    provider.lifetime = BRIEF_S;
    await enter(revoked, balanced);
    await provider.requests.at(-1).grant.destroy();
    provider.issuesRefreshTokens = false;
    assert.equal((await enter(unrenewable, balanced)).refresh_in, null);
    for (const visitor of [timedOut, revoked, unrenewable]) await visitor.sees('Your session has ended');
    assert.equal(await timedOut.statusOf(brief, 'refresh', { session }), 401);
    provider.reset();
    await unrenewable.start();
    await unrenewable.isLoggedInAs('alice');
    for (const visitor of [timedOut, unrenewable]) await visitor.page.context().close();
  },
};
