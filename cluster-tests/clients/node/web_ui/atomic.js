'use strict';
// The setting for atomic commits, and results that wait for a full target.

const assert = require('node:assert/strict');
const amqp = require('amqplib');
const { fill, take } = require('./queues');

const TX = { classId: 90, select: 10, commit: 20 };

/** amqplib encodes the methods of transactions, but has no calls for them. @type {(channel: amqp.Channel, method: number) => Promise<void>} */
const callTx = (channel, method) => {
  const id = (TX.classId << 16) + method;
  return channel.rpc(id, {}, id + 1);
};

/** @type {import('./driver').Cases} */
module.exports = {
  async 'only the queues that commit atomically have the badge'(ui) {
    await ui.api('PUT', ['policies', '/', 'once'], { pattern: '^once-', definition: { 'atomic-commit': true } });
    const queues = {
      'once-jobs': { 'x-queue-type': 'quorum' },
      'once-exempt': { 'x-queue-type': 'quorum', 'x-atomic-commit': false },
      'once-classic': { 'x-queue-type': 'classic' },
    };
    for (const [name, settings] of Object.entries(queues))
      await ui.api('PUT', ['queues', '/', name], { durable: true, arguments: settings });

    await ui.open('queues');
    await ui.sees('atomic commit', ui.row('once-jobs'));
    for (const name of ['once-exempt', 'once-classic'])
      assert.doesNotMatch(await ui.row(name).innerText(), /atomic commit/);
  },

  async 'a result is shown until its target has room'(ui) {
    const channel = await ui.connect(0);
    const limit = { 'x-queue-type': 'classic', 'x-max-length': 1, 'x-overflow': 'reject-publish' };
    await channel.assertQueue('narrow', { arguments: limit });
    await fill(channel, 'narrow', ['earlier']);
    await fill(channel, 'once-jobs', ['job']);

    const worker = await (await amqp.connect(`amqp://127.0.0.1:${ui.ports[0]}`)).createChannel();
    await callTx(worker, TX.select);
    const [job] = await take(worker, 'once-jobs', 1);
    worker.sendToQueue('narrow', Buffer.from('result'));
    worker.ack(job);
    await callTx(worker, TX.commit);

    await ui.open('queues');
    await ui.sees('1 result waiting', ui.row('once-jobs'));
    await ui.open('queues', '/', 'once-jobs');
    await ui.seesStat('Waiting results', 1);
    await ui.fitsPhone();
    await channel.purgeQueue('narrow');
    await ui.seesStat('Waiting results', 0);
  },
};
