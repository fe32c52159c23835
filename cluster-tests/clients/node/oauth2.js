'use strict';
// A token is the password; a wrong, expired or missing one is refused, and update-secret replaces it.

const { sign } = require('node:crypto');
const { once } = require('node:events');
const { readFileSync } = require('node:fs');
const amqp = require('amqplib');
const { run, QUORUM } = require('./scenario');

/** @type {(keyFile: string, seconds: number, scope?: string) => string} */
function token(keyFile, seconds, scope = 'read:*/*') {
  const parts = [{ alg: 'ES256' }, { client_id: 'app', aud: 'mq', exp: Date.now() / 1000 + seconds, scope }];
  const signed = parts.map((part) => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.');
  const signature = sign('sha256', Buffer.from(signed), { key: readFileSync(keyFile), dsaEncoding: 'ieee-p1363' });
  return `${signed}.${signature.toString('base64url')}`;
}

async function body(scenario) {
  const [key, otherKey] = ['client', 'untrusted'].map((name) => `${scenario.options.pki}/${name}.key`);
  const connect = (password) => amqp.connect(`amqp://guest:${password}@127.0.0.1:${scenario.ports[0]}`);
  const bad = { wrong: token(otherKey, 600), expired: token(key, -1), missing: '', internal: 'guest' };
  for (const [name, password] of Object.entries(bad)) {
    scenario.check(`refuses ${name}`, await connect(password).then(() => false, (error) => /403/.test(error.message)));
  }
  for (const [scope, status] of [['tag:management', 200], ['read:*/*', 401]]) {
    const headers = { authorization: `Bearer ${token(key, 600, scope)}` };
    const response = await fetch(`http://127.0.0.1:${scenario.options.http}/api/whoami`, { headers });
    scenario.check(`the HTTP API answers ${scope} with ${status}`, response.status === status);
  }
  const connection = await connect(token(key, 600));
  await connection.updateSecret(Buffer.from(token(key, 600, 'configure:*/*')), 'more scopes');
  await (await connection.createChannel()).assertQueue('oauth2', QUORUM);
  const closed = once(connection, 'close');
  await connection.updateSecret(Buffer.from(token(key, 3)), 'earlier expiry');
  scenario.check('closes at expiry', /credential expired/.test((await closed)[0].message));
}

run('oauth2.js', body, { http: { type: 'string' }, pki: { type: 'string' } });
