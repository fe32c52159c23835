'use strict';
// rhea on three nodes. At the end it waits for the first node to be drained.

const { once } = require('node:events');
const rhea = require('rhea');
const { run, sleep } = require('./scenario');

const container = rhea.create_container();
container.on('disconnected', () => {});

/** A user name without a password selects ANONYMOUS. */
function connect(port, options = {}) {
  return container.connect({ host: '127.0.0.1', port, username: 'anonymous', ...options });
}

/** Resolves to the outcome. */
async function send(connection, address, message) {
  const sender = connection.open_sender(address);
  await once(sender, 'sendable');
  sender.send(message);
  return Promise.race(['accepted', 'released', 'rejected'].map((name) => once(sender, name).then(() => name)));
}

async function receive(connection, source) {
  const receiver = connection.open_receiver({ source, autoaccept: false, credit_window: 0 });
  receiver.add_credit(1);
  return (await once(receiver, 'message'))[0];
}

async function addresses(scenario, connection, channel) {
  const refused = connect(scenario.ports[0], { hostname: 'vhost:nope', reconnect: false });
  const outcomes = ['connection_open', 'disconnected'].map((name) => once(refused, name).then(() => name));
  scenario.equal('an unknown vhost is refused', await Promise.race(outcomes), 'disconnected');
  await channel.assertQueue('bound');
  await channel.bindQueue('bound', 'amq.direct', 'a/b ✓');
  for (const [key, outcome] of [['nokey', 'released'], ['a/b ✓', 'accepted']]) {
    const address = `/exchanges/amq.direct/${encodeURIComponent(key)}`;
    scenario.equal(`the outcome for ${key}`, await send(connection, address, { body: key }), outcome);
  }
  scenario.equal('the routed message arrives', (await receive(connection, '/queues/bound')).message.body, 'a/b ✓');
}

async function dynamic(scenario, connection) {
  const receiver = connection.open_receiver({ source: { dynamic: true } });
  await once(receiver, 'receiver_open');
  const { address } = receiver.source;
  const sender = connection.open_sender(address);
  sender.once('sendable', () => sender.send({ body: 'm' }));
  scenario.equal('a dynamic queue delivers', (await once(receiver, 'message'))[0].message.body, 'm');
  receiver.close();
  await once(sender, 'sender_error');
  scenario.equal('it goes with its link', sender.error.condition, 'amqp:resource-deleted');
  const [late] = await once(connection.open_receiver(address), 'receiver_error');
  scenario.equal('and cannot be attached', late.receiver.error.condition, 'amqp:not-found');
}

async function deaths(scenario, connection, channel, type) {
  const reasons = ['expired', 'maxlen', 'rejected'];
  for (const [at, reason] of reasons.entries()) {
    await channel.assertQueue(`${type}-${reason}`, {
      deadLetterExchange: '',
      deadLetterRoutingKey: `${type}-${reasons[at + 1] ?? reason}`,
      maxLength: reason === 'maxlen' ? 0 : 10,
      arguments: { 'x-queue-type': type },
    });
  }
  await send(connection, `/queues/${type}-expired`, { body: 'm', ttl: 1 });
  const next = () => receive(connection, `/queues/${type}-rejected`);
  (await next()).delivery.reject();
  await sleep(5); // so that the two rejections have different timestamps
  (await next()).delivery.reject();
  const { message_annotations: annotations, ttl, delivery_count: failures } = (await next()).message;
  const records = annotations['x-opt-deaths'];
  scenario.equal(
    `${type}: deaths, newest first`,
    records.map((death) => [death.reason, death.count, death.ttl, death['last-time'] > death['first-time']]),
    [['rejected', 2, null, true], ['maxlen', 1, null, false], ['expired', 1, 1, false]],
  );
  scenario.equal(`${type}: the header`, [annotations['x-first-death-reason'], ttl, failures], ['expired', null, 2]);
}

async function maintenance(scenario) {
  const staying = connect(scenario.ports[0], { properties: { 'ignore-maintenance': true }, reconnect: false });
  await once(staying, 'connection_open');
  let attempt = 0;
  const details = () => ({ host: '127.0.0.1', port: scenario.ports[attempt++ % 2] });
  const moving = connect(0, { container_id: 'awaits-drain', connection_details: details });
  const [closed] = await once(moving, 'connection_error');
  scenario.equal('a drain forces a close', closed.error.condition, 'amqp:connection:forced');
  await once(moving, 'connection_open');
  scenario.check('the client moves to another node', moving.properties.node !== staying.properties.node);
  scenario.equal('ignore-maintenance stays', await send(staying, '/queues/bound', { body: 'm' }), 'accepted');
}

run('amqp10', async (scenario) => {
  const [connection, channel] = [connect(scenario.ports[1], { hostname: 'vhost:/' }), await scenario.channel(2)];
  await addresses(scenario, connection, channel);
  await dynamic(scenario, connection);
  for (const type of ['classic', 'quorum']) await deaths(scenario, connection, channel, type);
  await maintenance(scenario);
});
