'use strict';
// Messages pass over TLS; a wrong, expired or missing certificate is refused.

const { readFileSync } = require('node:fs');
const amqp = require('amqplib');
const { run, collect, QUORUM } = require('./scenario');

function connect(scenario, name) {
  const read = (file) => readFileSync(`${scenario.options.pki}/${file}`);
  const own = name ? { cert: read(`${name}.pem`), key: read(`${name}.key`) } : {};
  const url = `amqps://guest:secret-password@127.0.0.1:${scenario.ports[0]}`;
  return amqp.connect(url, { ca: [read('ca.pem')], servername: 'localhost', ...own });
}

async function body(scenario) {
  for (const name of [null, 'expired', 'untrusted']) {
    scenario.check(`refuses ${name}`, await connect(scenario, name).then(() => false, () => true));
  }
  const connection = await connect(scenario, 'client');
  const channel = await connection.createConfirmChannel();
  const { queue } = await channel.assertQueue(scenario.nameOf('tls-js'), QUORUM);
  const sent = [...Array(200).keys()].map((n) => 'secret-body'.repeat(n));
  for (const text of sent) channel.sendToQueue(queue, Buffer.from(text));
  await channel.waitForConfirms();
  const got = [];
  await channel.consume(queue, (message) => got.push(message.content.toString()), { noAck: true });
  await collect(got, sent.length, 30_000);
  scenario.check('all messages arrive in order', got.join() === sent.join());
  await connection.close();
}

run('tls.js', body, { pki: { type: 'string' } });
