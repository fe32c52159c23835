'use strict';
// @stomp/stompjs in Chromium. The port is a Web STOMP listener. With `--text-only`, it also passes on RabbitMQ.
/* global StompJs */

const { once } = require('node:events');
const http = require('node:http');
const { run } = require('./scenario');
const { launchChromium } = require('./web_ui/driver');

/**
 * Runs in the page: sends the bodies to a topic in a transaction, and returns them as they come back after a NACK.
 * @param {{url: string, bodies: (string | number[])[]}} options
 * @returns {Promise<(string | number[])[]>}
 */
async function echo({ url, bodies }) {
  const client = new StompJs.Client({ brokerURL: url, connectHeaders: { login: 'guest', passcode: 'guest' } });
  const got = [];
  await new Promise((resolve, reject) => {
    client.onStompError = (error) => reject(new Error(error.body));
    client.onWebSocketClose = (event) => reject(new Error(`closed with ${event.code}`));
    client.onConnect = () => {
      client.subscribe('/topic/chat.*', (message) => {
        if (message.headers.redelivered === 'false') return message.nack();
        got.push(message.headers.kind === 'is:text' ? message.body : [...message.binaryBody]);
        message.ack();
        return got.length === bodies.length && resolve();
      }, { ack: 'client-individual', 'prefetch-count': '1' });
      const transaction = client.begin();
      for (const body of bodies) {
        const content = typeof body === 'string' ? { body } : { binaryBody: new Uint8Array(body) };
        const headers = { transaction: transaction.id, kind: 'body' in content ? 'is:text' : 'is:binary' };
        client.publish({ destination: '/topic/chat.room', headers, ...content });
      }
      transaction.commit();
    };
    client.activate();
  });
  await client.deactivate();
  return got;
}

/**
 * Runs in the page: a WebSocket without a subprotocol sends many frames at once. Returns the first line of each message, up to
 * the first heartbeat behind them.
 * @param {string} url
 * @returns {Promise<string[]>}
 */
function firstLines(url) {
  const [socket, lines] = [new WebSocket(url), []];
  const sends = [1, 300, 70_000, 1].map((size) => `SEND\ndestination:/topic/t\n\n${'x'.repeat(size)}\0`).join('').repeat(5);
  socket.onopen = () => socket.send(`CONNECT\nheart-beat:0,1000\n\n\0SUBSCRIBE\ndestination:/topic/t\n\n\0${sends}`);
  let frames = 0;
  return new Promise((resolve, reject) => {
    socket.onclose = (event) => reject(new Error(`closed with ${event.code}`));
    socket.onmessage = ({ data }) => {
      frames += data.split('\0').length - 1;
      if (data !== '\n') lines.push(data.split('\n')[0]);
      else if (frames > 20) resolve(lines);
    };
  });
}

run('web_stomp', async (scenario) => {
  const url = `ws://127.0.0.1:${scenario.ports[0]}/ws`;
  // Chromium lets only a page from this machine connect to it.
  const site = http.createServer((_, response) => response.end('<!doctype html>')).listen(0, '127.0.0.1');
  await once(site, 'listening');
  const browser = await launchChromium();
  try {
    const page = await browser.newPage();
    await page.goto(`http://127.0.0.1:${site.address().port}/`);
    await page.addScriptTag({ path: require.resolve('@stomp/stompjs') });
    const bodies = ['hello', '', 'grüße '.repeat(50_000), ...(scenario.options['text-only'] ? [] : [[0, 255, 10, 200]])];
    scenario.equal('messages return', await page.evaluate(echo, { url, bodies }), bodies);
    scenario.equal('each frame is a text message', await page.evaluate(firstLines, url), ['CONNECTED', ...Array(20).fill('MESSAGE')]);
  } finally {
    await browser.close();
  }
}, { 'text-only': { type: 'boolean' } });
