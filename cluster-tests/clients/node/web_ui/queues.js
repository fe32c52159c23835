'use strict';
// What applications do to queues while the browser watches.

/** @typedef {import('amqplib').ConfirmChannel} Channel */

/** @type {(channel: Channel, name: string, type: string, options?: object) => Promise<unknown>} */
const declare = (channel, name, type, options) =>
  channel.assertQueue(name, { ...options, arguments: { 'x-queue-type': type } });

/** @type {(channel: Channel, queue: string, bodies: string[], options?: object) => Promise<void>} */
const fill = (channel, queue, bodies, options) => {
  for (const body of bodies) channel.sendToQueue(queue, Buffer.from(body), { persistent: true, ...options });
  return channel.waitForConfirms();
};

/** Waits for messages, and leaves them unacknowledged. @type {(channel: Channel, queue: string, count: number) => Promise<import('amqplib').Message[]>} */
const take = async (channel, queue, count) => {
  const messages = [];
  await channel.prefetch(count);
  await new Promise((resolve, reject) => {
    channel
      .consume(queue, (message) => messages.push(message) === count && resolve(), { consumerTag: queue })
      .catch(reject);
  });
  await channel.cancel(queue);
  return messages;
};

/** Gives a classic queue one copy, on the node that declares it. @type {(ui: import('./driver').Ui, queue: string) => Promise<unknown>} */
const keepOneCopy = (ui, queue) =>
  ui.api('PUT', ['policies', '/', `one-copy-of-${queue}`], {
    pattern: `^${RegExp.escape(queue)}$`,
    definition: { 'ha-mode': 'exactly', 'ha-params': 1 },
  });

module.exports = { declare, fill, keepOneCopy, take };
