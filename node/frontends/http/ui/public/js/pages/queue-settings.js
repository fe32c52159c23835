// Well-known settings of queues, with their value types. As arguments they have the prefix `x-`.

const LIMITS = {
  "message-ttl": "number",
  expires: "number",
  "max-length": "number",
  "max-length-bytes": "number",
  overflow: "string",
};
const DEAD_LETTERS = { "dead-letter-exchange": "string", "dead-letter-routing-key": "string" };
const RETRIES = {
  "delivery-limit": "number",
  "delayed-retry-type": "string",
  "delayed-retry-min": "number",
  "delayed-retry-max": "number",
};
const CACHE = { "cache-size": "number", "cache-ttl": "number" };
const RATE = { "delivery-rate": "number", "delivery-rate-period": "number" };
const COMMON = { ...LIMITS, ...DEAD_LETTERS, "single-active-consumer": "boolean" };

/** @type {Record<string, Record<string, string>>} */
const BY_TYPE = {
  classic: {
    ...COMMON,
    "dead-letter-strategy": "string",
    "max-priority": "number",
    "message-deduplication": "boolean",
  },
  quorum: {
    ...COMMON,
    ...RETRIES,
    "dead-letter-strategy": "string",
    "message-deduplication": "boolean",
    ...CACHE,
    ...RATE,
    "atomic-commit": "boolean",
    "message-groups": "boolean",
    "group-concurrency": "number",
    "schedule-ids": "boolean",
    "priority-mode": "string",
    "quorum-initial-group-size": "number",
  },
  stream: {
    "max-age": "string",
    "max-length-bytes": "number",
    "stream-max-segment-size-bytes": "number",
    "initial-cluster-size": "number",
    "stream-initial-offset": "string",
  },
};

export const QUEUE_TYPES = Object.keys(BY_TYPE);

/** @param {string} type */
export const queueArguments = (type) =>
  Object.fromEntries(Object.entries(BY_TYPE[type] ?? COMMON).map(([key, kind]) => [`x-${key}`, kind]));

export const OPERATOR_POLICY_KEYS = {
  ...LIMITS,
  ...RATE,
  ...RETRIES,
  ...CACHE,
  "target-group-size": "number",
  "ha-mode": "string",
  "ha-params": "number",
  "protected-from-deletion": "boolean",
};

export const POLICY_KEYS = {
  ...OPERATOR_POLICY_KEYS,
  ...DEAD_LETTERS,
  "dead-letter-strategy": "string",
  "message-deduplication": "boolean",
  "atomic-commit": "boolean",
  "consumer-timeout": "number",
  "max-age": "string",
  "alternate-exchange": "string",
  "federation-upstream": "string",
  "federation-upstream-set": "string",
};
