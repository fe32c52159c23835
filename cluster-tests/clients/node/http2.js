'use strict';
// The HTTP API over HTTP/2. Needs a node with the prefix /broker, bodies of 10,000 bytes and a short idle timeout.

const { once } = require('node:events');
const { readFileSync } = require('node:fs');
const http2 = require('node:http2');
const { buffer } = require('node:stream/consumers');
const { gunzipSync } = require('node:zlib');
const { run } = require('./scenario');

/** @typedef {Parameters<Parameters<typeof run>[1]>[0]} Scenario */
/** @typedef {http2.ClientHttp2Session} Session */

const LARGE_FILE = 'GET vendor/uplot/dist/uPlot.esm.js';

/** @type {(scenario: Scenario, settings?: http2.Settings) => Promise<Session>} */
const connect = async ({ options }, settings = {}) => {
  const session = http2.connect(options.url, { ca: readFileSync(options['ca-file']), settings });
  await once(session, 'remoteSettings');
  return session.on('error', () => {});
};

/** @type {(session: Session, request: string, headers?: object, signal?: AbortSignal) => http2.ClientHttp2Stream} */
const open = (session, request, headers = {}, signal = undefined) => {
  const [method, path] = request.split(' ');
  const head = { ':method': method, ':path': `/broker/${path}`, authorization: `Basic ${btoa('guest:guest')}` };
  return session.request({ ...head, ...headers }, { signal }).on('error', () => {});
};

/**
 * @param {Session} session
 * @param {string} request
 * @param {object} [headers]
 * @param {string} [body]
 */
async function send(session, request, headers, body) {
  const stream = open(session, request, headers).end(body);
  const [head] = await once(stream, 'response');
  return { status: head[':status'], head, body: await buffer(stream) };
}

/** @param {Scenario} scenario */
async function requests(scenario) {
  const session = await connect(scenario);
  const { maxConcurrentStreams, maxHeaderListSize } = session.remoteSettings;
  scenario.equal('limits', [maxConcurrentStreams, maxHeaderListSize], [32, 128 << 10]);
  const replies = await Promise.all(Array.from({ length: 100 }, () => send(session, 'GET api/whoami')));
  scenario.equal('more requests than streams', [...new Set(replies.map(({ status }) => status))], [200]);

  const [plain, packed, bare] = await Promise.all([
    send(session, LARGE_FILE),
    send(session, LARGE_FILE, { 'accept-encoding': 'gzip' }),
    send(session, LARGE_FILE.replace('GET', 'HEAD')),
  ]);
  scenario.check('a body of several windows', plain.body.length > 128 << 10 && gunzipSync(packed.body).equals(plain.body));
  scenario.equal('HEAD', [Number(bare.head['content-length']), bare.body.length], [plain.body.length, 0]);

  const put = 'PUT api/queues/%2F/h2';
  const huge = await send(session, put, {}, ' '.repeat(1 << 20));
  scenario.equal('a body above the limit', [huge.status, huge.body.includes('size limit')], [400, true]);
  const upload = new AbortController();
  open(session, put, {}, upload.signal).write('{"durable"');
  scenario.equal('another origin', (await send(session, put, { origin: 'https://other.example' })).status, 403);
  upload.abort();
  scenario.equal('the own origin', (await send(session, put, { origin: scenario.options.url })).status, 201);

  const login = await send(session, 'POST api/login', {}, 'username=guest&password=guest');
  scenario.check('the cookie is for TLS only', login.head['set-cookie'][0].endsWith('; Secure'));
  const [code] = await once(session, 'goaway');
  scenario.equal('an idle connection ends without an error', code, http2.constants.NGHTTP2_NO_ERROR);
}

/** @param {Scenario} scenario */
async function stalledReader(scenario) {
  const [uploading, stalled] = await Promise.all([connect(scenario), connect(scenario, { initialWindowSize: 0 })]);
  const upload = open(uploading, 'PUT api/queues/%2F/slow');
  upload.write('{');
  const download = open(stalled, LARGE_FILE).resume();
  await new Promise((resolve) => download.on('close', resolve));
  scenario.equal('a client that opens no window is dropped', download.rstCode, http2.constants.NGHTTP2_CANCEL);
  const [head] = await once(upload.end('}'), 'response');
  scenario.equal('a running request is not idle', head[':status'], 201);
}

const OPTIONS = { url: { type: 'string' }, 'ca-file': { type: 'string' } };

run('http2', (scenario) => Promise.all([requests(scenario), stalledReader(scenario)]), OPTIONS);
