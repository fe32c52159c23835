'use strict';
// Scheduled backups. The first starts with the node, and is clean only if no queue is deleted meanwhile.

/** @type {import('./driver').Cases} */
module.exports = {
  async 'the first scheduled backup is listed with the command that restores it'(ui) {
    await ui.page.goto(`${ui.options.url}#/backups`);
    await ui.logIn('guest');
    const backup = ui.row('clean', ui.card('Schedule'));
    await ui.sees(`warren backup restore ${ui.options['backup-destination']}/`, backup);
    await ui.fitsPhone();
  },
};
