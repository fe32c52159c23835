'use strict';
// Connections of each protocol.

const assert = require('node:assert/strict');
const amqp = require('amqplib');
const rhea = require('rhea');
const { once } = require('node:events');
const { VHOST, QUEUE, MARKUP } = require('./driver');

/** @type {import('./driver').Cases} */
module.exports = {
  async 'a consumer leads to its connection, which is closed with a reason'(ui) {
    const url = `amqp://127.0.0.1:${ui.ports[1]}/${encodeURIComponent(VHOST)}`;
    const connection = await amqp.connect(url, { clientProperties: { connection_name: MARKUP } });
    const closed = new Promise((resolve) => connection.on('close', resolve).on('error', resolve));
    await (await connection.createChannel()).consume(QUEUE, () => {}, { consumerTag: MARKUP });
    await ui.open('queues', VHOST, QUEUE);
    await ui.row(MARKUP, ui.card('Consumers')).getByRole('link', { name: '->' }).click();
    await ui.card('Details').getByRole('link', { name: '->' }).click();
    await ui.sees(MARKUP, ui.card('Client properties'));
    assert(await ui.main.evaluate((main) => main.scrollWidth <= main.clientWidth), 'the page is wider than the window');
    await ui.act('Close connection', { Reason: 'bye ✓' });
    assert.match(String(await closed), /320.*bye ✓/);
  },

  async 'an AMQP 1.0 connection shows its links'(ui) {
    const connection = rhea.connect({
      host: '127.0.0.1',
      port: ui.ports[0],
      username: 'guest',
      password: 'guest',
      hostname: `vhost:${VHOST}`,
      reconnect: false,
    });
    await once(connection.open_sender({ name: MARKUP, target: '/exchanges/amq.fanout' }), 'sendable');
    await ui.open('connections');
    await ui.row('AMQP 1').getByRole('link').click();
    await ui.sees('/exchanges/amq.fanout', ui.row(MARKUP, ui.card('Links')));
    connection.close();
  },
};
