'use strict';
// Programs with amqplib for `warren try --faults`. The argument names one.
//
// Each function gets a new connection and channel after every error, and whether they are not its first.

const { setTimeout: sleep } = require('node:timers/promises');
const amqp = require('amqplib');

const BODY = Buffer.from('job');

// Publishing on a closed channel throws, which ends this loop.
async function keepPublishing(channel, exchange, key, mayPublish = () => true) {
  for (;;) {
    if (mayPublish()) channel.publish(exchange, key, BODY);
    await sleep(200);
  }
}

async function follow(channel, keys) {
  const { queue } = await channel.assertQueue('', { exclusive: true });
  for (const key of keys) await channel.bindQueue(queue, 'amq.topic', key);
  await channel.consume(queue, (message) => message && channel.ack(message));
}

async function consumeJobs(channel) {
  await channel.assertQueue('jobs');
  await channel.consume('jobs', (message) => (message ? channel.ack(message) : consumeJobs(channel)));
}

const programs = {
  // Only one of the two queues gets messages, and their names do not tell which replaces which.
  async declares_its_queues_in_another_order({ channel, isBack }) {
    const keys = ['price.*', 'alert.*'];
    for (const key of isBack ? keys.toReversed() : keys) await follow(channel, [key]);
    await keepPublishing(channel, 'amq.topic', 'price.gold');
  },

  async subscribes_again_after_a_cancel({ channel }) {
    await consumeJobs(channel);
    await keepPublishing(channel, '', 'jobs');
  },

  // Broken: no alert is published, so only the binding can show its loss.
  async restores_one_of_two_bindings({ channel, isBack }) {
    await follow(channel, isBack ? ['price.*'] : ['price.*', 'alert.*']);
    await keepPublishing(channel, 'amq.topic', 'price.gold');
  },

  // Broken: it does not listen for `unblocked`.
  async stays_blocked({ connection, channel }) {
    let isBlocked = false;
    connection.on('blocked', () => (isBlocked = true));
    await consumeJobs(channel);
    await keepPublishing(channel, '', 'jobs', () => !isBlocked);
  },
};

async function main(program) {
  for (let isBack = false; ; isBack = true) {
    try {
      const connection = await amqp.connect(process.env.AMQP_URL);
      connection.on('error', () => {});
      await program({ connection, channel: await connection.createChannel(), isBack });
    } catch (error) {
      console.error(error.message);
      await sleep(500);
    }
  }
}

main(programs[process.argv[2]]);
