'use strict';
// A load balancer without affinity. It rewrites the host, strips a prefix of its own, and records all replies.

const { once } = require('node:events');
const http = require('node:http');

const PREFIX = '/edge';

/** @type {(ports: number[]) => Promise<{url: string, transcript: string[]}>} */
const startBalancer = async (ports) => {
  const transcript = [];
  // Counted apart, so that each step of a sign-in reaches another node than the one before.
  const turns = { steps: 0, others: 0 };
  const server = http.createServer((request, response) => {
    if (!request.url.startsWith(`${PREFIX}/`)) return response.writeHead(404).end();
    const port = ports[turns[request.url.includes('/api/oauth/') ? 'steps' : 'others']++ % ports.length];
    const headers = { ...request.headers, host: 'backend', 'accept-encoding': 'identity' };
    const target = { host: '127.0.0.1', port, method: request.method, path: request.url.slice(PREFIX.length), headers };
    const forwarded = http.request(target, (reply) => {
      const at = transcript.push(JSON.stringify(reply.headers)) - 1;
      reply.on('data', (chunk) => (transcript[at] += chunk));
      reply.pipe(response.writeHead(reply.statusCode, reply.headers));
    });
    return request.pipe(forwarded.on('error', () => response.destroy()));
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return { url: `http://127.0.0.1:${server.address().port}${PREFIX}/`, transcript };
};

module.exports = { startBalancer };
