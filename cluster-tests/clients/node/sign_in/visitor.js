'use strict';
// A tab in a browser profile of its own, which moves between the UI and the identity provider.

const { Ui } = require('../web_ui/driver');

/** @typedef {import('./provider').IdentityProvider} IdentityProvider */
/** @typedef {Record<'balanced' | 'direct' | 'mixed' | 'brief', string>} Homes */
/** @typedef {Record<string, (visitor: Visitor, provider: IdentityProvider, homes: Homes) => Promise<void>>} Cases */

class Visitor extends Ui {
  /** @param {import('playwright-core').Page} page */
  constructor(page) {
    // No request counts as foreign.
    super(page, { ports: [], options: { url: '' } });
  }

  /** @param {import('playwright-core').Browser} browser */
  static async arrive(browser) {
    return new Visitor(await (await browser.newContext({ ignoreHTTPSErrors: true })).newPage());
  }

  start = (label = 'single sign-on') => this.click(`Log in with ${label}`);

  /** Answers the provider's form. @param {string} account */
  async identify(account) {
    await this.page.getByLabel('Account').fill(account);
    await this.page.keyboard.press('Enter');
  }

  /** @type {(url: string, account: string, label?: string) => Promise<void>} */
  signIn = async (url, account, label) => {
    await this.page.goto(url);
    await this.start(label);
    await this.identify(account);
  };

  /** @param {string} user */
  isLoggedInAs = (user) => this.sees(user, this.page.locator('.topbar > span'));

  /** The buttons of the login page. */
  async choices() {
    await this.main.getByRole('button').first().waitFor();
    return this.main.getByRole('button').allInnerTexts();
  }

  /** The node's next reply to a step of the sign-in. @param {string} step */
  replyTo = (step) => this.page.waitForResponse(`**/api/oauth/${step}`);

  /** Takes a step outside the UI, and returns the status. @type {(home: string, step: string, data: object) => Promise<number>} */
  statusOf = async (home, step, data) => (await this.page.request.post(`${home}api/oauth/${step}`, { data })).status();
}

module.exports = { Visitor };
