'use strict';
// Streams, shovels and federation. URIs have no host, so nothing leaves the cluster.

const { VHOST, QUEUE, MARKUP } = require('./driver');

/** @type {import('./driver').Cases} */
module.exports = {
  async 'a stream is added'(ui) {
    await ui.open('streams');
    for (const kind of ['Publishers', 'Connections', 'Consumers']) {
      await ui.fill({ 'Kind of client': kind }, ui.main);
      await ui.sees(`No stream ${kind.toLowerCase()}.`);
    }
    await ui.act('Add stream', { Name: 'log' });
    await ui.card('Streams').getByRole('link', { name: 'log' }).click();
    await ui.sees('x-queue-type: stream');
    await ui.seesStat('Messages', 0);
    await ui.sees('follower', ui.card('Replicas'));
  },

  async 'messages are moved to an existing queue'(ui) {
    await ui.open('queues', VHOST, QUEUE);
    await ui.seesStat('Ready', 1);
    await ui.click('Move');
    await ui.fill({ 'To queue': 'moved' });
    await ui.submit('Cannot find the queue');
    await ui.api('PUT', ['queues', VHOST, 'moved'], { durable: true });
    await ui.submit();
    await ui.open('queues', VHOST, 'moved');
    await ui.seesStat('Ready', 1);
  },

  async 'a shovel runs until it is deleted'(ui) {
    await ui.open('shovels');
    await ui.act('Add shovel', { Name: MARKUP, Source: 'moved', Destination: 'archive' });
    await ui.sees('running', ui.row(MARKUP, ui.card('Status')));
    await ui.act('Delete', {}, ui.row(MARKUP, ui.card('Definitions')));
    await ui.sees('No definitions.');
  },

  async 'an upstream starts a federation link'(ui) {
    await ui.api('PUT', ['policies', VHOST, 'federate'], {
      pattern: '^<script',
      definition: { 'federation-upstream': 'east' },
    });
    await ui.open('federation');
    await ui.act('Add upstream', { Name: 'east', URI: 'amqp:///%2F' });
    await ui.sees('running', ui.row(MARKUP, ui.card('Links')));
    await ui.act('Delete');
    await ui.sees('No upstreams.');
  },
};
