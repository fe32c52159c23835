'use strict';
// MQTT.js over WebSocket with compression, on HTTP/1.1 and HTTP/2. The port is a TLS listener.

const { createHash, randomBytes } = require('node:crypto');
const { on, once } = require('node:events');
const { readFileSync } = require('node:fs');
const http = require('node:http');
const http2 = require('node:http2');
const { pipeline } = require('node:stream');
const mqtt = require('mqtt');
const { run } = require('./scenario');

/** @typedef {{check: (what: string, holds: boolean) => void, equal: (what: string, a: unknown, b: unknown) => void}} Checks */

const WEBSOCKET_GUID = '258EAFA5-E914-47DA-95CA-C5AB0DC85B11';
const HANDSHAKE = {
  ':method': 'CONNECT',
  ':protocol': 'websocket',
  ':path': '/ws',
  'sec-websocket-version': '13',
  'sec-websocket-protocol': 'mqtt',
};

/**
 * MQTT.js speaks only HTTP/1.1, so this proxy carries each of its WebSockets as a stream of `session`.
 * @param {http2.ClientHttp2Session} session
 * @returns {Promise<string>} the proxy's URL
 */
async function startProxy(session) {
  const server = http.createServer().on('upgrade', async ({ headers }, socket) => {
    const stream = session.request({ ...HANDSHAKE, 'sec-websocket-extensions': headers['sec-websocket-extensions'] });
    const [response] = await once(stream, 'response');
    const accept = createHash('sha1').update(headers['sec-websocket-key'] + WEBSOCKET_GUID).digest('base64');
    const fields = { ...response, connection: 'upgrade', upgrade: 'websocket', 'sec-websocket-accept': accept };
    const lines = Object.entries(fields).filter(([name]) => name !== ':status').map((field) => field.join(': '));
    socket.write(`HTTP/1.1 101 Switching Protocols\r\n${lines.join('\r\n')}\r\n\r\n`);
    pipeline(socket, stream, socket, () => {});
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return `ws://127.0.0.1:${server.address().port}/ws`;
}

/**
 * @param {string} url
 * @param {mqtt.IClientOptions} options
 * @returns {Promise<mqtt.MqttClient>}
 */
function connect(url, options = {}) {
  return mqtt.connectAsync(url, { protocolVersion: 5, reconnectPeriod: 0, ...options });
}

/**
 * Sends payloads that are short, incompressible and repetitive to the client itself.
 * @param {Checks} scenario
 * @param {mqtt.MqttClient} client
 */
async function echo(scenario, client) {
  const topic = client.options.clientId;
  const payloads = [Buffer.from('x'), randomBytes(300_000), Buffer.alloc(2_000_000, 'ab'), Buffer.alloc(300, 'c')];
  const arrivals = on(client, 'message');
  await client.subscribeAsync(topic, { qos: 2 });
  await Promise.all(payloads.map((payload) => client.publishAsync(topic, payload, { qos: 2 })));
  for (const payload of payloads) {
    scenario.check(`${payload.length} bytes arrive intact`, payload.equals((await arrivals.next()).value[1]));
  }
  await client.endAsync();
}

/**
 * @param {Checks} scenario
 * @param {http2.ClientHttp2Session} session
 * @param {string} url
 */
async function streamsAreIndependent(scenario, session, url) {
  const watcher = await connect(url);
  await watcher.subscribeAsync('will');
  for (const [status, change] of [
    [404, { ':path': '/other' }],
    [403, { origin: 'https://other.example' }],
    [400, { 'sec-websocket-protocol': 'stomp' }],
    [400, { 'sec-websocket-version': '8' }],
    [400, { ':protocol': 'other' }],
  ]) {
    const [response] = await once(session.request({ ...HANDSHAKE, ...change }).resume(), 'response');
    scenario.equal(`${JSON.stringify(change)} is refused`, response[':status'], status);
  }
  const stream = session.request(HANDSHAKE);
  const packet = Buffer.from('\x10\x19\0\x04MQTT\x04\x06\0\0\0\x01c\0\x04will\0\x04gone');
  stream.write(Buffer.from([0x82, 0x80 | packet.length, 0, 0, 0, 0, ...packet]));
  await once(stream, 'data');
  stream.close(http2.constants.NGHTTP2_CANCEL);
  scenario.equal('a reset publishes the will', String((await once(watcher, 'message'))[1]), 'gone');
  await watcher.endAsync();
}

run('web_mqtt', async (scenario) => {
  const [address, ca] = [`127.0.0.1:${scenario.ports[0]}`, readFileSync(scenario.options.ca)];
  await echo(scenario, await connect(`wss://${address}/ws`, { wsOptions: { ca, ALPNProtocols: ['http/1.1'] } }));

  const session = http2.connect(`https://${address}`, { ca });
  const [settings] = await once(session, 'remoteSettings');
  scenario.check('extended CONNECT is offered', settings.enableConnectProtocol);
  const url = await startProxy(session);
  await echo(scenario, await connect(url));
  const { bytesRead, bytesWritten } = session.socket;
  scenario.check('both directions are compressed', Math.max(bytesRead, bytesWritten) < 400_000, `${bytesRead}, ${bytesWritten}`);
  const offers = [false, { threshold: 0 }, { serverMaxWindowBits: 9, clientMaxWindowBits: 9 }];
  await Promise.all(offers.map(async (perMessageDeflate) => echo(scenario, await connect(url, { wsOptions: { perMessageDeflate } }))));
  await streamsAreIndependent(scenario, session, url);
  scenario.equal('a connection without streams is closed', (await once(session, 'goaway'))[0], 0);
}, { ca: { type: 'string' } });
