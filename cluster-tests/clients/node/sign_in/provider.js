'use strict';
// oidc-provider over TLS on loopback. It requires PKCE, and ends a session whose refresh token is used twice.

const { generateKeyPairSync, sign } = require('node:crypto');
const { once } = require('node:events');
const { readFileSync } = require('node:fs');
const https = require('node:https');

const CALLBACK = 'js/oidc-oauth/login-callback.html';
const LIFETIME_S = 600;
const KEY = generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey;

/** @param {string} user */
const rolesOf = (user) => (user === 'untagged' ? [] : ['mq.tag:administrator', 'mq.configure:*/*']);

class IdentityProvider {
  /** All access and refresh tokens so far. @type {string[]} */
  issued = [];

  reset() {
    /** Seconds that the next access tokens last. */
    this.lifetime = LIFETIME_S;
    /** Paths that reply with 503. @type {string[]} */
    this.failing = [];
    this.issuesRefreshTokens = true;
    /** Requests for tokens. @type {{type: string, status: number, origin: string, grant?: {destroy(): Promise<void>}}[]} */
    this.requests = [];
  }

  /** @type {(issuer: string, pki: string, homes: string[]) => Promise<IdentityProvider>} */
  static start = async (issuer, pki, homes) => {
    // `import` alone does not search NODE_PATH.
    const { default: Provider } = await import(require.resolve('oidc-provider'));
    const self = Object.assign(new IdentityProvider(), { issuer });
    const oidc = new Provider(issuer, self.configuration(homes));
    oidc.use((context, next) => self.serve(oidc, context, next));
    const tls = { cert: readFileSync(`${pki}/server.pem`), key: readFileSync(`${pki}/server.key`) };
    await once(https.createServer(tls, oidc.callback()).listen(new URL(issuer).port, '127.0.0.1'), 'listening');
    return self;
  };

  /** The library's own pages load a font from the internet, so all are replaced. @param {string[]} homes */
  configuration(homes) {
    const client = {
      grant_types: ['authorization_code', 'refresh_token'],
      redirect_uris: homes.map((home) => home + CALLBACK),
      post_logout_redirect_uris: homes,
    };
    const confirm = '<button form="op.logoutForm" name="logout" value="yes">Sign out</button>';
    return {
      clients: [
        { client_id: 'confidential', client_secret: 's3cret+&=', token_endpoint_auth_method: 'client_secret_post' },
        { client_id: 'public', token_endpoint_auth_method: 'none' },
      ].map((own) => ({ ...client, ...own })),
      jwks: { keys: [{ ...KEY.export({ format: 'jwk' }), kid: 'k' }] },
      cookies: { keys: ['cookie key'] },
      pkce: { required: () => true },
      rotateRefreshToken: true,
      issueRefreshToken: () => this.issuesRefreshTokens,
      clientBasedCORS: (_, origin) => homes.some((home) => new URL(home).origin === origin),
      findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub }) }),
      extraTokenClaims: (_, token) => ({ roles: rolesOf(token.accountId) }),
      ttl: Object.fromEntries(
        ['AccessToken', 'Grant', 'IdToken', 'Interaction', 'RefreshToken', 'Session'].map((kind) => [kind, LIFETIME_S]),
      ),
      formats: { customizers: { jwt: (_, __, { payload }) => void (payload.exp = payload.iat + this.lifetime) } },
      renderError: (context, error) => (context.body = error),
      features: {
        devInteractions: { enabled: false },
        // The default policy prints a notice on standard output, where only the verdict may be.
        revocation: { enabled: true, allowedPolicy: (_, caller, token) => token.clientId === caller.clientId },
        rpInitiatedLogout: {
          logoutSource: (context, form) => (context.body = form + confirm),
          postLogoutSuccessSource: (context) => (context.body = 'Signed out'),
        },
        resourceIndicators: {
          getResourceServerInfo: (_, urn) => ({ scope: '', audience: urn.split(':')[1], accessTokenFormat: 'jwt' }),
        },
      },
    };
  }

  /** @type {(oidc: any, context: any, next: () => Promise<void>) => Promise<void>} */
  serve = async (oidc, context, next) => {
    if (this.failing.includes(context.path)) context.status = 503;
    else if (context.path === '/portal') context.body = '<h1>Portal</h1>';
    else if (context.path.startsWith('/interaction/')) await interact(oidc, context);
    else await next();
    if (context.path !== '/token' || !context.oidc) return;
    const { status, body } = context;
    const { params, entities } = context.oidc;
    this.requests.push({ type: params.grant_type, status, origin: context.get('origin'), grant: entities.Grant });
    this.issued.push(...[body.access_token, body.refresh_token].filter(Boolean));
  };

  /** An access token, as a portal has it. @param {string} sub */
  portalToken(sub, aud = 'portal') {
    const claims = { iss: this.issuer, sub, aud, roles: rolesOf(sub), exp: Date.now() / 1000 + this.lifetime };
    const text = [{ alg: 'RS256', kid: 'k' }, claims]
      .map((part) => Buffer.from(JSON.stringify(part)).toString('base64url'))
      .join('.');
    return `${text}.${sign('sha256', Buffer.from(text), KEY).toString('base64url')}`;
  }
}

/** Asks for a name, and consents for that user. @type {(oidc: any, context: any) => Promise<void>} */
const interact = async (oidc, context) => {
  const { params, prompt, session } = await oidc.interactionDetails(context.req, context.res);
  const finish = async (result) => context.redirect(await oidc.interactionResult(context.req, context.res, result));
  const { account } = context.query;
  if (prompt.name === 'consent') {
    const grant = new oidc.Grant({ accountId: session.accountId, clientId: params.client_id });
    grant.addOIDCScope(params.scope);
    await finish({ consent: { grantId: await grant.save() } });
  } else if (account === 'banned') await finish({ error: 'access_denied', error_description: '<b>not you</b>' });
  else if (account) await finish({ login: { accountId: account } });
  else context.body = '<form><input name="account" aria-label="Account"></form>';
};

module.exports = { IdentityProvider, CALLBACK, LIFETIME_S };
