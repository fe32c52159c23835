'use strict';
// MQTT.js with every version and QoS. The ports are one node's TCP listener and another's WebSocket listener.

const { randomBytes } = require('node:crypto');
const { once } = require('node:events');
const mqtt = require('mqtt');
const { run } = require('./scenario');

run('mqtt', async (scenario) => {
  const urls = [`mqtt://127.0.0.1:${scenario.ports[0]}`, `ws://127.0.0.1:${scenario.ports[1]}/ws`];
  for (const protocolVersion of [3, 4, 5]) {
    const protocolId = protocolVersion === 3 ? 'MQIsdp' : 'MQTT';
    const clients = await Promise.all(urls.map((url) => mqtt.connectAsync(url, { protocolVersion, protocolId })));
    for (const [publisher, subscriber] of [clients, [...clients].reverse()]) {
      for (const qos of [0, 1, 2]) {
        const topic = `${subscriber.options.clientId}/${qos}`;
        const sent = randomBytes(qos === protocolVersion - 3 ? 2_000_000 : 100);
        await subscriber.subscribeAsync(topic, { qos });
        const arrival = once(subscriber, 'message');
        await publisher.publishAsync(topic, sent, { qos });
        const [, payload, packet] = await arrival;
        scenario.check(`version ${protocolVersion} delivers with QoS ${qos}`, sent.equals(payload) && packet.qos === qos);
      }
    }
    await Promise.all(clients.map((client) => client.endAsync()));
  }
});
