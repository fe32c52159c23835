'use strict';
// Drives the web UI in headless Chromium. Each suite needs a new cluster, of three nodes unless it says otherwise.

const { run } = require('./scenario');
const { Ui } = require('./web_ui/driver');

// Each case builds on those before it.
const SUITES = {
  // Starts on the legacy store, and kills the third node.
  administration: {
    ...require('./web_ui/setup'),
    ...require('./web_ui/messaging'),
    ...require('./web_ui/clients'),
    ...require('./web_ui/services'),
    ...require('./web_ui/navigation'),
    ...require('./web_ui/operations'),
  },
  'on-call': {
    ...require('./web_ui/recovery'),
    ...require('./web_ui/diagnosis'),
    ...require('./web_ui/inspection'),
    ...require('./web_ui/atomic'),
  },
  // One node, with a backup schedule and a standby.
  'in-a-hurry': {
    ...require('./web_ui/schedule'),
    ...require('./web_ui/confirmations'),
    ...require('./web_ui/exactness'),
    ...require('./web_ui/editing'),
    ...require('./web_ui/ids'),
    ...require('./web_ui/standby'),
  },
  resizing: require('./web_ui/resizing'),
};

const OPTIONS = {
  suite: { type: 'string', default: 'administration' },
  url: { type: 'string' },
  'third-pid': { type: 'string' },
  'mqtt-port': { type: 'string' },
  'backup-destination': { type: 'string' },
  'standby-url': { type: 'string' },
};

run(
  'web_ui',
  async (scenario) => {
    const ui = await Ui.launch(scenario);
    try {
      for (const [name, body] of Object.entries(SUITES[scenario.options.suite])) {
        console.error(name);
        await body(ui);
        scenario.equal(`${name}: script errors, CSP violations and foreign requests`, ui.problems, []);
      }
    } catch (error) {
      console.error(ui.problems, await ui.page.locator('body').innerText());
      throw error;
    } finally {
      await ui.page.context().browser().close();
    }
  },
  OPTIONS,
);
