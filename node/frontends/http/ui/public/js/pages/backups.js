// The scheduled backups, and the backups and the quarantine of the node that serves the UI.

import { download, get, path, post, put, remove } from "../api.js";
import { actionsColumn, numberColumn, wide } from "../components/columns.js";
import { confirmButton, deleteButton, openForm } from "../components/dialog.js";
import {
  badge,
  bar,
  button,
  card,
  code,
  empty,
  facts,
  heading,
  note,
  notice,
  panel,
  part,
  stateBadge,
  when,
} from "../components/display.js";
import { checkbox, inline, input } from "../components/fields.js";
import { table } from "../components/table.js";
import { age, bytes, count, dateTime } from "../format.js";
import { refreshSoon } from "../state.js";

function createBackup() {
  const value = new Date().toISOString().slice(0, 16).replace(/[T:]/g, "-");
  const hint = "It is written to this node's own disk, so copy it elsewhere afterwards.";
  openForm({
    title: "Create backup",
    verb: "Create",
    outcome: "started",
    fields: () => [
      input("name", "Name", { value, required: true, hint }),
      checkbox("skip", "Leave out the messages of unavailable queues, instead of failing"),
    ],
    submit: ({ name, skip }) => put(path`backups/${name}`, { skip_unavailable: Boolean(skip) }),
  });
}

const RESTORE_FLAGS = Object.entries({
  append: "Also fill queues that already have messages",
  again: "Start anew in queues that have had this backup before",
  users: "Also restore users and permissions, which brings deleted users and old passwords back",
  remote_links: "Also start shovels and upstreams that take messages from other brokers",
  drill: "Drill: start no link to another broker, and fill queues without a dead-letter route",
  restart_ttl: "Give each message its whole time to live again",
  allow_overflow: "Let queues drop or reject what exceeds their length limit",
  force: "Set the backup's policies even if they drop waiting messages",
});

/** @param {string} name */
function restore(name) {
  openForm({
    title: `Restore ${name}`,
    verb: "Restore",
    outcome: "started",
    danger: true,
    fields: () => [
      notice("warn", "Unless you narrow it, this restores all definitions and messages into the running cluster."),
      inline(input("vhost", "Only the virtual host"), input("queue", "Only the queue")),
      RESTORE_FLAGS.map(([flag, label]) => checkbox(flag, label)),
    ],
    submit: ({ vhost, queue, ...flags }) =>
      post(path`backups/${name}/restore`, {
        ...(vhost && { vhost }),
        ...(queue && { queue }),
        ...Object.fromEntries(Object.keys(flags).map((flag) => [flag, true])),
      }),
  });
}

/** @param {Api.Backup} backup */
const lastJob = ({ job }) =>
  job && [
    `${job.action} `,
    stateBadge(job.state),
    when(job.state === "running", [
      bar("Progress", job.queues_done, job.queues),
      note(job.blocked ? "It waits for a memory or disk alarm to end." : `${job.phase}, ${bytes(job.bytes)}`),
    ]),
    [job.error, ...job.warnings].map(note),
    note(when(job.more_warnings, `Further warnings: ${count(job.more_warnings)}`)),
    note(when(job.expired, `Messages that expired on arrival: ${count(job.expired)}`)),
    note(when(job.queues_restored_before, `Queues skipped as restored before: ${count(job.queues_restored_before)}`)),
  ];

/** @param {Api.Backup} backup */
function actions({ name, complete, job }) {
  const resource = path`backups/${name}`;
  if (job?.state === "running")
    return confirmButton("Stop", name, "A restore can be continued by starting it again.", () =>
      remove(`${resource}/job`),
    );
  const verify = () =>
    openForm({
      title: `Verify ${name}`,
      verb: "Verify",
      outcome: "started",
      fields: () => "Reads the whole backup, and checks every checksum.",
      submit: () => post(`${resource}/verify`),
    });
  return [
    when(complete, [button("Verify", verify), button("Restore", () => restore(name))]),
    deleteButton(name, "Its files are deleted.", resource),
  ];
}

/** @type {Column<Api.Backup>[]} */
const COLUMNS = [
  {
    title: "Name",
    key: "name",
    cell: (backup) => [
      `${backup.name} `,
      when(!backup.complete, badge("incomplete", "warn")),
      note(`${backup.path} on ${backup.node}`),
    ],
  },
  wide({ title: "Created", key: "created", cell: ({ created }) => dateTime(created && Date.parse(created)) }),
  { title: "Last job", cell: lastJob },
  wide(numberColumn("Messages", "messages")),
  wide(numberColumn("Size", "bytes", bytes)),
  actionsColumn(actions),
];

/** @param {string} text */
const shellWord = (text) => (/^[\w./:-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

/** @type {Column<Api.ScheduledBackup>[]} */
const SCHEDULED_COLUMNS = [
  { title: "Started", key: "started", cell: ({ started }) => dateTime(Date.parse(started)) },
  {
    title: "State",
    key: "state",
    cell: ({ state, own }) => [
      badge(state, state === "clean" ? "good" : "warn"),
      note(when(!own, "Made by another cluster")),
    ],
  },
  wide(numberColumn("Messages", "messages")),
  wide(numberColumn("Size", "bytes", bytes)),
  {
    title: "Restore with",
    key: "address",
    cell: ({ state, address }) => when(state !== "incomplete", code(`warren backup restore ${shellWord(address)}`)),
  },
];

/** @returns {Promise<View>} */
async function scheduledBackups() {
  /** @type {Api.ScheduledBackups} */
  const { backups, error, refreshing } = await get("backup-schedule/backups");
  if (refreshing) refreshSoon();
  return [
    when(error, notice("warn", `The destination cannot be listed in full: ${error}`)),
    refreshing && !backups.length
      ? note("Listing the destination…")
      : table("scheduled backups", backups, SCHEDULED_COLUMNS),
  ];
}

/** @returns {Promise<View>} */
async function scheduleCard() {
  /** @type {Api.BackupSchedule | { enabled: false }} */
  const schedule = await get("backup-schedule");
  if (!schedule.enabled) return null;

  const { running, last, last_clean: clean } = schedule;
  return card("Schedule", [
    when(schedule.overdue, notice("warn", "Two intervals have passed without a good backup.")),
    when(last?.error, notice("warn", `The last backup is not clean: ${last?.error}`)),
    facts({
      "Last good backup": clean ? [`${dateTime(clean.updated_at)} `, note(clean.address)] : "None yet",
      Destination: schedule.destination,
      Interval: age(schedule.interval_seconds),
      Running: running && `On ${running.node} since ${dateTime(running.started_at)}`,
      "Not pruned": last?.prune_error,
    }),
    await part("The list of scheduled backups", scheduledBackups()),
  ]);
}

/** @type {Page} */
export const backupsPage = async () => {
  /** @type {Api.Backup[]} */
  const backups = await get("backups");
  if (backups.some(({ job }) => job?.state === "running")) refreshSoon();
  return [
    heading(
      "Backups",
      "Copies of the whole cluster. Those that you create here stay on the node that serves this page",
      confirmButton("Salvage", "quarantined messages", "Downloads those of this node as JSON Lines.", () =>
        download("quarantine/export", "quarantine.jsonl"),
      ),
      button("Create backup", createBackup, "primary"),
    ),
    await part("The schedule", scheduleCard()),
    panel(backups.length ? table("backups", backups, COLUMNS) : empty("No manual backups on this node.")),
  ];
};
