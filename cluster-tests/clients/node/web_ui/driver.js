'use strict';
// A browser tab that finds controls by their roles and labels.

const assert = require('node:assert/strict');
const { execFileSync } = require('node:child_process');
const amqp = require('amqplib');
const { chromium } = require('playwright-core');

/** @typedef {import('playwright-core').Locator} Locator */
/** @typedef {Record<string, (ui: Ui) => Promise<void>>} Cases */

const TIMEOUT_MS = 60_000;
const FLAGS = [
  '--disable-gpu',
  '--disable-quic',
  '--no-first-run',
  '--disable-background-networking',
  '--disable-component-update',
  '--disable-sync',
];

// Names that break a page which fails to escape HTML or URLs.
const VHOST = '<b>v/h</b> ?#%2F+é';
const QUEUE = '<img src=x onerror=alert(1)>';
const MARKUP = '<script>alert("1")</script>';

function launchChromium(flags = []) {
  const executablePath = execFileSync('sh', ['-c', 'command -v "${CHROMIUM:-chromium}"'], { encoding: 'utf8' }).trim();
  return chromium.launch({ executablePath, args: [...FLAGS, ...flags] });
}

class Ui {
  /** @type {string[]} */
  problems = [];

  /**
   * @param {import('playwright-core').Page} page
   * @param {{ports: number[], options: Record<string, string>}} scenario
   */
  constructor(page, { ports, options }) {
    this.page = page;
    this.ports = ports;
    this.options = options;
    this.main = page.locator('main');
    this.dialog = page.locator('dialog[open]');
    page.setDefaultTimeout(TIMEOUT_MS);
    page.on('pageerror', (error) => this.problems.push(error.message));
    page.on(
      'console',
      (message) => /Content.Security.Policy/.test(message.text()) && this.problems.push(message.text()),
    );
    page.on('request', (request) => request.url().includes(options.url) || this.problems.push(request.url()));
  }

  /** @param {ConstructorParameters<typeof Ui>[1]} scenario */
  static async launch(scenario) {
    const browser = await launchChromium();
    return new Ui(await browser.newPage(), scenario);
  }

  /** Opens a page, which must have loaded without injected elements. @param {string[]} segments */
  async open(...segments) {
    const hash = `#/${segments.map(encodeURIComponent).join('/')}`;
    await this.page.evaluate((hash) => {
      globalThis.history.pushState(null, '', hash);
      globalThis.dispatchEvent(new Event('hashchange'));
    }, hash);
    await this.main.locator('h1').waitFor();
    assert.equal(await this.main.locator('script, img, b').count(), 0);
  }

  /** The present page has no injected elements, and needs no scrolling sideways on a phone. */
  async fitsPhone() {
    assert.equal(await this.main.locator('script, img, b').count(), 0);
    const before = this.page.viewportSize();
    await this.page.setViewportSize({ width: 360, height: 740 });
    assert(await this.main.evaluate((main) => main.scrollWidth <= main.clientWidth), `${this.page.url()} is too wide`);
    await this.page.setViewportSize(before);
  }

  /** @param {string} name */
  card = (name) => this.main.getByRole('region', { name, exact: true });

  /** @type {(text: string | RegExp, scope?: Locator) => Locator} */
  row = (text, scope = this.main) => scope.locator('tbody tr').filter({ hasText: text }).first();

  /** @type {(name: string, scope?: Locator) => Promise<void>} */
  click = (name, scope = this.main) => scope.getByRole('button', { name, exact: true }).click();

  /** @type {(text: string | RegExp, scope?: Locator) => Promise<void>} */
  sees = (text, scope = this.main) => scope.getByText(text).first().waitFor();

  /** @type {(label: string, value: number | string) => Promise<void>} */
  seesStat = (label, value) => this.sees(new RegExp(`^\\s*${label}\\s*${value}\\s*$`), this.main.locator('.stats'));

  openMenu = () => this.main.locator('summary', { hasText: 'More' }).click();

  /** An application's channel, which lasts until the program ends. @type {(node: number, name?: string) => Promise<amqp.ConfirmChannel>} */
  connect = async (node, name) => {
    const clientProperties = name ? { connection_name: name } : {};
    return (await amqp.connect(`amqp://127.0.0.1:${this.ports[node]}`, { clientProperties })).createConfirmChannel();
  };

  /** Fills in fields by their labels. @param {Record<string, string>} values */
  async fill(values, scope = this.dialog) {
    for (const [label, value] of Object.entries(values)) {
      const control = scope.getByLabel(label, { exact: true }).last();
      await ((await control.evaluate((element) => element.tagName)) === 'SELECT'
        ? control.selectOption(value)
        : control.fill(value));
    }
  }

  /** Submits the open form and waits for `result`, or else for it to close. @param {string} [result] */
  async submit(result) {
    await this.dialog.locator('button.primary:enabled').press('Enter');
    await (result ? this.sees(result, this.dialog) : this.dialog.waitFor({ state: 'detached' }));
  }

  /** Opens a form by its button, fills it in and submits it. @param {string} button */
  async act(button, values = {}, scope = this.main) {
    await this.click(button, scope);
    await this.fill(values);
    await this.submit();
  }

  /** @param {string} user */
  async logIn(user, password = user) {
    await this.fill({ Username: user, Password: password }, this.main);
    await this.page.keyboard.press('Enter');
  }

  /** Calls the API as guest, outside the browser. @type {(method: string, segments: string[], body?: object) => Promise<any>} */
  api = async (method, segments, body) => {
    const response = await fetch(`${this.options.url}api/${segments.map(encodeURIComponent).join('/')}`, {
      method,
      headers: { authorization: `Basic ${btoa('guest:guest')}`, 'content-type': 'application/json' },
      body: JSON.stringify(body),
    });
    const text = await response.text();
    assert(response.ok, `${method} ${segments}: ${text}`);
    return text && JSON.parse(text);
  };
}

module.exports = { Ui, launchChromium, VHOST, QUEUE, MARKUP };
