// What each policy key and queue argument does.

const HELP = new Map(
  Object.entries({
    "alternate-exchange": "The exchange that gets the messages which this one cannot route.",
    "atomic-commit": "true commits a transaction's acknowledgements and publishes together. Quorum queues only.",
    "cache-size": "How many deduplication keys are remembered at most.",
    "cache-ttl": "Milliseconds for which a deduplication key is remembered.",
    "consumer-disconnected-timeout": "Milliseconds for which a consumer on an unreachable node keeps its messages.",
    "consumer-timeout": "Milliseconds for which a consumer may hold a message before it is requeued.",
    "dead-letter-exchange":
      "The exchange that gets rejected, expired and surplus messages. Empty is the default exchange.",
    "dead-letter-routing-key": "The routing key of dead letters, instead of their own.",
    "dead-letter-strategy": "Dead letters wait for their target, unless this is at-most-once. With at-least-once and overflow reject-publish, they count towards a quorum queue's length limit.",
    "delayed-retry-max": "The longest delay before a retry, in milliseconds.",
    "delayed-retry-min": "The delay before the first retry, in milliseconds. It grows with each failure.",
    "delayed-retry-type": "Which requeued messages wait before a retry: disabled, all, failed or returned.",
    "delivery-limit":
      "Failed deliveries beyond which a message is dead-lettered or dropped; -1 for no limit. The default is 20 with a dead-letter exchange. Quorum queues only.",
    "delivery-rate": "The most deliveries to all consumers together in each period. Quorum queues only.",
    "delivery-rate-period": "The period of delivery-rate in milliseconds. The default is 1000.",
    expires: "Milliseconds without use after which the queue is deleted, with its messages.",
    "federation-upstream": "The name of the upstream to federate from.",
    "federation-upstream-pattern": "A regular expression that selects the upstreams to federate from.",
    "federation-upstream-set": "The name of a set of upstreams to federate from, or all.",
    "group-concurrency": "Messages of a group that consumers may hold at once; 0 for any number. Only 1 keeps order.",
    "ha-mode": "Mirrors classic queues: all, exactly or nodes. Existing queues are converted under their clients.",
    "ha-params": "The number of replicas for exactly, or a list of node names for nodes. A majority must be running.",
    "initial-cluster-size": "The number of replicas of a new stream.",
    "max-age": "The age at which a stream's segments are deleted, such as 7D. Units are Y, M, D, h, m and s.",
    "max-length": "The most ready messages. Beyond it, overflow decides: by default the oldest are dropped.",
    "max-length-bytes":
      "The most bytes of ready payloads, beyond which overflow decides; or the size that a stream keeps.",
    "max-priority": "The highest priority that a classic queue tells apart, up to 255.",
    "member-placement-tag": "The node tag, such as zone, over whose values replicas are spread.",
    "message-deduplication": "true drops a message whose x-deduplication-header is already known.",
    "message-groups": "true delivers the messages of each group in order, one at a time.",
    "message-ttl": "Milliseconds for which a message may wait before it is dead-lettered or dropped.",
    overflow: "What a full queue does: drop-head, reject-publish, or reject-publish-dlx.",
    "priority-mode": "strict serves the highest priority first; fair serves two high ones for each normal one.",
    "protected-from-deletion": "true refuses to delete or purge the queue.",
    "queue-leader-locator": "Where a new queue's leader is placed: client-local or balanced.",
    "quorum-initial-group-size": "The number of replicas of a new quorum queue.",
    "schedule-ids": "true lets publishers replace and cancel delayed messages by their x-schedule-id.",
    "single-active-consumer": "true delivers to one consumer at a time, while the others stand by.",
    "stream-initial-offset": "The offset of a new stream's first message.",
    "stream-max-segment-size-bytes": "The size of a stream's segment files. Retention deletes whole segments.",
    "target-group-size": "The number of replicas that a quorum queue grows to.",
  }),
);

/** @param {string} key A policy key, or an argument with its prefix. */
export const settingHelp = (key) => HELP.get(key.replace(/^x-/, ""));
