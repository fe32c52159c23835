'use strict';
// Signs in to the web UI at oidc-provider, in headless Chromium. `--ports` are the HTTP ports of one cluster's nodes.

const { run } = require('./scenario');
const { startBalancer } = require('./sign_in/balancer');
const { IdentityProvider } = require('./sign_in/provider');
const { Visitor } = require('./sign_in/visitor');
const { launchChromium } = require('./web_ui/driver');

const CASES = { ...require('./sign_in/code_flow'), ...require('./sign_in/sessions'), ...require('./sign_in/portals') };
const OPTIONS = Object.fromEntries(['mixed', 'brief', 'issuer', 'pki'].map((name) => [name, { type: 'string' }]));

run(
  'sign_in',
  async (scenario) => {
    const { mixed, brief, issuer, pki } = scenario.options;
    const balancer = await startBalancer(scenario.ports);
    const homes = {
      balanced: `${balancer.url}mq/`,
      direct: `http://127.0.0.1:${scenario.ports[0]}/mq/`,
      mixed: `http://127.0.0.1:${mixed}/`,
      brief: `http://127.0.0.1:${brief}/`,
    };
    const provider = await IdentityProvider.start(issuer, pki, Object.values(homes));
    const browser = await launchChromium();
    try {
      for (const [name, body] of Object.entries(CASES)) {
        console.error(name);
        provider.reset();
        const visitor = await Visitor.arrive(browser);
        await body(visitor, provider, homes).catch(async (error) => {
          console.error(visitor.problems, visitor.page.url(), await visitor.page.locator('body').innerText());
          throw error;
        });
        scenario.equal(`${name}: script errors and CSP violations`, visitor.problems, []);
        await visitor.page.context().close();
      }
    } finally {
      await browser.close();
    }
    const sent = balancer.transcript.join('');
    scenario.check('the transcript has the sessions', sent.includes('"refresh_in":') && provider.issued.length > 0);
    const leaked = ['s3cret', ...provider.issued].filter((secret) => sent.includes(secret));
    scenario.equal('no node sent the client secret, an access token or a refresh token', leaked, []);
  },
  OPTIONS,
);
