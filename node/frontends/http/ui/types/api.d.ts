/** The fields of the HTTP API's replies that the UI reads by name. */
declare namespace Api {
  type Table = Record<string, unknown>;
  type Query = Record<string, string | number | boolean>;

  interface Page<T> {
    items: T[];
    filtered_count: number;
  }

  interface Sample {
    sample: number;
    timestamp: number;
    /** Some node's share is missing. */
    incomplete?: boolean;
  }

  interface Named {
    name: string;
    vhost: string;
  }

  interface Depth {
    messages?: number;
    messages_ready?: number;
    messages_unacknowledged?: number;
  }

  interface SignInResource {
    id: string;
    index: number;
    label?: string;
    oauth_provider_url: string;
    oauth_initiated_logon_type: "sp_initiated" | "idp_initiated";
  }

  interface Auth {
    oauth_disable_basic_auth?: boolean;
    oauth_resource_servers?: Record<string, SignInResource>;
  }

  /** A refresh whose access token the node has not accepted. */
  interface UnverifiedGrant {
    session: string;
    reason: string;
  }

  interface Grant {
    token: string;
    session: string;
    refresh_in: number | null;
  }

  interface Overview {
    cluster_name: string;
    product_name: string;
    product_version: string;
    node: string;
    queue_totals: Depth;
    object_totals: Record<string, number>;
    message_stats?: Table;
    churn_rates?: Table;
    listeners?: Listener[];
    contexts?: { node: string; port: string; path: string }[];
    exchange_types: { name: string }[];
  }

  /** A node that is down has no numbers. */
  interface Node {
    name: string;
    running: boolean;
    being_drained: boolean;
    uptime?: number;
    processors?: number;
    os_pid?: string;
    fd_used?: number;
    fd_total?: number;
    proc_used?: number;
    mem_used?: number;
    mem_limit?: number;
    mem_alarm?: boolean;
    disk_free?: number;
    disk_free_limit?: number;
    disk_free_alarm?: boolean;
    partitions?: string[];
    enabled_plugins?: string[];
    config_files?: string[];
    log_files?: string[];
    db_dir?: string;
    product_version?: string;
    cluster_links?: ClusterLink[];
    auth_attempts?: Table[];
    memory?: Table & { budget?: Record<string, { used: number; limit: number }> };
  }

  interface ClusterLink {
    name: string;
    peer_addr: string;
    peer_port: number;
  }

  /** Has one of the three. */
  interface Flow {
    exchange?: Named;
    queue?: Named;
    channel_details?: { name?: string };
  }

  interface Listener {
    node: string;
    protocol: string;
    ip_address: string;
    port: number;
  }

  interface Health {
    findings: HealthFinding[];
  }

  interface HealthFinding {
    problem: string;
    severity: "critical" | "warning" | "info";
    nodes: string[];
    /** The first of `queue_count`. */
    queues: GroupName[];
    queue_count: number;
    reason: string;
    remedy: string;
    command: string;
  }

  interface Link {
    from: string;
    to: string;
    state: "direct" | "relayed" | "down";
    via: string[];
  }

  interface CatchUp extends GroupName {
    node: string;
    applied: number;
    target: number;
    missing_bytes: number;
  }

  interface Cluster extends Health {
    links: Link[];
    catching_up: CatchUp[];
    catching_up_count: number;
    metadata_leader: string | null;
    nodes: ClusterNode[];
  }

  interface ClusterNode {
    name: string;
    state: "running" | "unresponsive" | "suspected" | "down";
    version: string | null;
    alarms: string[];
    slow_disk: boolean;
    behind: number;
    running: boolean;
    being_drained: boolean;
    leaders: number;
    replicas: number;
    unreplicated_queues: number;
    safe_to_stop: boolean;
    critical_count: number;
    critical: GroupName[];
  }

  interface GroupName {
    /** Null for the metadata store. */
    vhost: string | null;
    name: string;
  }

  interface Group extends GroupName {
    health: string;
    members: { node: string; state: string; voter: boolean; lag: number | null }[];
  }

  interface Member {
    "Node Name": string;
    "Raft State": string;
  }

  interface Migration {
    store: string;
    phase: string;
    coordinator: string | null;
    rows_copied: number | null;
    rows_total: number | null;
    elapsed_ms: number | null;
    remaining_ms: number | null;
    frozen_ms: number | null;
    error: string | null;
  }

  interface Exchange extends Named {
    type: string;
    durable: boolean;
    auto_delete: boolean;
    internal?: boolean;
    holding_queue?: string;
    messages_delayed?: number;
    arguments: Table;
    policy?: string | null;
    incoming?: Flow[];
    outgoing?: Flow[];
    message_stats?: Table;
  }

  interface Queue extends Exchange, Depth {
    exclusive: boolean;
    owner_pid_details?: { name: string } | null;
    segments?: number;
    deliveries?: Flow[];
    state?: string;
    node?: string;
    leader?: string | null;
    members?: string[];
    online?: string[];
    mirrored?: boolean;
    conversion?: "mirrored" | "unmirrored" | "quorum" | null;
    conversion_progress?: number | null;
    operator_policy?: string | null;
    effective_policy_definition?: Table;
    consumers?: number;
    consumer_capacity?: number;
    idle_since?: string;
    consumer_details?: Consumer[];
    memory?: number;
    message_bytes?: number;
    messages_by_priority?: Record<string, number>;
    messages_ready_high?: number;
    messages_ready_normal?: number;
    messages_ready_returned?: number;
    message_groups?: number;
    messages_blocked?: number;
    deduplication_keys?: number;
    deduplication_evictions?: number;
    messages_deduplicated?: number;
    messages_dlx?: number;
    /** Results of atomic commits that their targets do not have yet. They are not part of `messages`. */
    results_waiting?: number;
    result_bytes_waiting?: number;
    delivery_limit?: number | string;
    publishers?: number;
    /** In seconds. */
    oldest_message_age?: number | null;
    oldest_message_age_is_lower_bound?: boolean;
    messages_dropped?: number;
    drops?: Drop[];
    paused?: boolean;
    former_arguments?: Table[];
    paused_by?: string | null;
    paused_at?: number | null;
    protected_from_deletion?: boolean;
  }

  interface Drop {
    reason: string;
    last_at: number;
  }

  interface Finding extends Named {
    kind: "queue" | "exchange" | "vhost" | "shovel" | "link";
    problem: string;
    reason: string;
    client?: Client;
    /** Newest first. */
    routing_keys?: string[];
  }

  interface Dependent {
    kind: "shovel" | "queue" | "exchange";
    vhost: string | null;
    /** Null for a shovel that the user may not see. */
    name: string | null;
    uses_as: "source" | "destination" | "dead_letter_route" | "alternate_exchange";
  }

  interface MessageGroup {
    /** Null if no message with the name could be read. */
    group: string | null;
    messages: number;
  }

  interface Holder {
    /** Null for the deliveries that no listed consumer holds. */
    consumer_tag: string | null;
    client?: Client;
    messages_unacknowledged: number;
    oldest_unacknowledged_age: number | null;
    oldest_message: string | null;
  }

  interface RouteStep {
    depth: number;
    via: "publish" | "binding" | "alternate" | "hold" | "release" | "dead_letter" | "miss";
    kind: "queue" | "exchange";
    name: string;
    how: string;
    note: string | null;
  }

  interface RouteExplanation {
    summary: string;
    routed: boolean;
    steps: RouteStep[];
  }

  interface QueueDiskUsage extends Named {
    type: string;
    bytes: number;
  }

  interface DiskUsage {
    bytes: number;
    vhosts: { name: string; bytes: number }[];
    queues: QueueDiskUsage[];
  }

  interface HistoryEntry {
    time: string;
    node: string;
    event: string;
    user: string | null;
    vhost: string | null;
    name: string | null;
    details: Table;
  }

  interface TreeNode {
    path: string;
    name: string | null;
    record: string | null;
    payload_bytes: number | null;
    payload_version: number;
    child_list_version: number;
    child_list_length: number;
    create_revision: number;
    mod_revision: number;
  }

  interface OpenTreeNode extends TreeNode {
    /** The cluster's node whose copy this is. */
    node: string;
    revision: number;
    /** The names of the cluster's nodes, by their ids as fields and paths have them. */
    node_names?: Record<string, string>;
    fields: Table | null;
    children: TreeNode[];
    has_more: boolean;
  }

  interface OpenApi {
    info: { version: string };
    paths: Record<string, Record<string, Operation>>;
    components: { responses: Record<string, { description: string }> };
  }

  interface Operation {
    summary: string;
    tags: string[];
    "x-required-tag": Role | "anyone";
    parameters: (Field & { in: "path" | "query" })[];
    requestBody?: { content: Record<string, { schema: Schema }> };
  }

  interface Field {
    name: string;
    required: boolean;
    schema: Schema;
  }

  interface Schema {
    type?: string;
    enum?: string[];
    properties?: Record<string, Schema>;
    required?: string[];
  }

  interface Job {
    id: string;
    action: "redrive" | "move" | "delete";
    state: "running" | "completed" | "cancelled" | "failed";
    user: string;
    started_at: number;
    to: string | null;
    count: number | null;
    rate: number | null;
    reason: string | null;
    origin: string | null;
    headers: Record<string, string> | null;
    message_id?: string | null;
    correlation_id?: string | null;
    dry_run: boolean;
    blocked: boolean;
    total: number;
    scanned: number;
    processed: number;
    possible_duplicates: number;
    skip_reasons: Record<string, number>;
    error: string | null;
  }

  interface Standby {
    state: "primary" | "copying" | "following" | "disconnected" | "halted" | "promoting" | "yielding";
    lag_seconds: number;
    lag_bytes: number;
    error: string | null;
    upstream: string[];
    vhosts: string[];
    all_vhosts: boolean;
    complete_until: string | null;
    queue_count: number;
    behind: StandbyQueue[];
    uncovered_queues: StandbyQueue[];
    uncovered_queue_count: number;
    uncovered_vhosts: string[];
    drill: boolean;
    remote_links: string[];
  }

  interface StandbyQueue {
    vhost: string;
    name: string;
  }

  interface Promotion {
    complete_until: string | null;
    warnings: string[];
  }

  interface Backup {
    name: string;
    node: string;
    path: string;
    complete: boolean;
    created: string | null;
    job: BackupJob | null;
  }

  interface BackupSchedule {
    enabled: true;
    destination: string;
    interval_seconds: number;
    overdue: boolean;
    running: BackupRun | null;
    last: BackupRun | null;
    last_clean: BackupRun | null;
  }

  interface ScheduledBackups {
    backups: ScheduledBackup[];
    error: string | null;
    refreshing: boolean;
  }

  interface ScheduledBackup {
    name: string;
    address: string;
    state: "clean" | "warnings" | "complete" | "incomplete";
    started: string;
    messages: number;
    bytes: number;
    own: boolean;
  }

  interface BackupRun {
    address: string;
    node: string;
    started_at: number;
    updated_at: number;
    error: string | null;
    prune_error: string | null;
  }

  interface BackupJob {
    action: string;
    state: "running" | "done" | "failed";
    phase: string;
    blocked: boolean;
    queues: number;
    queues_done: number;
    queues_restored_before: number;
    bytes: number;
    expired: number;
    warnings: string[];
    more_warnings: number;
    error: string | null;
  }

  /** A record of the header `x-death`. */
  interface Death extends Table {
    queue: string;
    reason: string;
  }

  interface PolicyMatch {
    name: string;
    type: string;
    outcome: "applies" | "outranked" | "unsupported";
    other_policy: string | null;
  }

  interface QueueChange {
    name: string;
    type: string;
    loses_policy: string | null;
    changes: { key: string; from: unknown; to: unknown }[];
    dropped: number | null;
    warning: string | null;
    notice?: string | null;
  }

  interface QueueChanges extends Page<QueueChange> {
    queues_at_risk: number;
    dropped_total: number;
    endangered_total: number;
  }

  interface ImportPlan {
    queues: (QueueChange & Named)[];
    dropped_total: number;
    endangered_total: number;
    skipped: string[];
    needs_force: boolean;
    refusal: string | null;
  }

  interface ArgumentsOutcome {
    summary: string[];
    needs_force: boolean;
    impact: { dropped: number | null; endangered: number };
  }

  interface ClientNames {
    user_provided_name?: string;
    client_id?: string;
    container_id?: string;
  }

  interface Client extends ClientNames {
    /** The connection's addresses. */
    name: string;
    user: string;
    protocol: string;
  }

  interface Binding {
    vhost: string;
    source: string;
    destination: string;
    destination_type: "queue" | "exchange";
    routing_key: string;
    arguments: Table;
    properties_key: string;
  }

  interface Message {
    exchange: string;
    routing_key: string;
    redelivered?: boolean;
    properties: Table & { headers?: Table };
    deaths_from_publisher?: boolean;
    payload: string;
    payload_bytes: number;
    payload_encoding: "string" | "base64";
  }

  /** A line of an export. The entries of a stream have no state. */
  interface ExportedMessage extends Omit<Message, "payload_bytes"> {
    state?: "ready" | "unacknowledged" | "delayed" | "dead" | "unknown";
  }

  interface Connection extends Named, Client {
    node: string;
    state?: string;
    hold_reason?: string;
    ssl?: boolean;
    ssl_protocol?: string;
    peer_cert_subject?: string;
    auth_mechanism?: string;
    connected_at: number;
    timeout?: number;
    recv_oct?: number;
    send_oct?: number;
    frame_max?: number;
    client_properties?: Table;
  }

  interface Session {
    channel_number: number;
    incoming_links: Table[];
    outgoing_links: Table[];
  }

  interface Channel extends Named, ClientNames {
    node: string;
    user: string;
    state?: string;
    confirm: boolean;
    transactional: boolean;
    publishes?: Flow[];
    deliveries?: Flow[];
    prefetch_count: number;
    messages_unacknowledged: number;
    messages_unconfirmed: number;
    messages_uncommitted?: number;
    connection_details: { name: string };
    consumer_details?: Consumer[];
    message_stats?: Table;
  }

  interface Consumer {
    client?: Client;
    queue: Named;
    channel_details?: { name?: string };
  }

  interface StreamClient {
    queue: Named;
    connection_details: { name: string };
  }

  interface User {
    name: string;
    tags: string[];
    password_hash?: string;
    hashing_algorithm?: string;
  }

  interface Vhost extends Depth {
    name: string;
    description?: string;
    tags?: string[];
    default_queue_type?: string;
    tracing?: boolean;
    protected_from_deletion?: boolean;
    quota_bytes?: number;
    quota_used_bytes?: number;
    message_stats?: Table;
  }

  /** Topic permissions have `exchange` instead of `configure`. */
  interface Permission {
    user: string;
    vhost: string;
    exchange?: string;
    configure?: string;
    write: string;
    read: string;
  }

  interface Policy extends Named {
    pattern: string;
    "apply-to": string;
    priority: number;
    definition: Table;
  }

  interface Parameter extends Named {
    value: Table;
  }

  interface Limits {
    vhost?: string;
    user?: string;
    value: Record<string, number>;
  }

  interface Feature {
    name: string;
    desc: string;
    state?: string;
    stability?: string;
    deprecation_phase?: string;
  }

  interface Move extends Named {
    from: string;
    to: string | null;
    bytes: number;
    stage: string;
  }

  interface RelocationPlan {
    moves: Move[];
    warnings: string[];
  }

  interface RelocationStart {
    id: string;
    warnings?: string[];
  }

  interface Relocation {
    id: string;
    state: "none" | "moving" | "draining" | "removing" | "done" | "cancelled";
    /** The nodes to decommission. A rebalance has none. */
    nodes: string[];
    total: number;
    done: number;
    bytes_left: number;
    waiting: string | null;
    moves: Move[];
  }

  interface Shovel extends Named, Table {
    type: string;
    node: string | null;
    state: string;
    reason?: string;
  }

  interface FederationLink {
    vhost: string;
    id: string;
    upstream: string;
    node: string;
    status: string;
    exchange?: string;
    queue?: string;
    error?: string;
  }
}
