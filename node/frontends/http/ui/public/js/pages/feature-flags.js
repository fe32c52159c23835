// Feature flags and deprecated features.

import { get, path, put } from "../api.js";
import { actionsColumn, stateColumn, textColumn } from "../components/columns.js";
import { confirmButton } from "../components/dialog.js";
import { badge, heading, note, notice, panel, when } from "../components/display.js";
import { table } from "../components/table.js";
import { words } from "../format.js";

/** @type {Column<Api.Feature>} */
const NAME = { title: "Name", key: "name", cell: ({ name, desc }) => [name, note(desc)] };

/** @type {(verb: string, subject: string, flags: Api.Feature[]) => View} */
const enableButton = (verb, subject, flags) => {
  const experimental = flags.some(({ stability }) => stability === "experimental");
  const effects = [
    `This enables ${flags.map(({ name }) => name).join(", ")}.`,
    when(experimental, "This flag is experimental: a later release may be unable to upgrade the cluster."),
    when(
      flags.some(({ name }) => name === "khepri_db"),
      "khepri_db migrates the metadata to the Raft store.",
    ),
    "A flag cannot be disabled again, and nodes that lack it cannot join.",
  ];
  const enable = async () => {
    for (const { name } of flags) await put(path`feature-flags/${name}/enable`, {});
  };
  return confirmButton(verb, subject, effects.join(" "), enable, experimental ? "danger" : "primary");
};

/** @type {Column<Api.Feature>[]} */
const FLAG_COLUMNS = [
  NAME,
  textColumn("Stability", "stability"),
  stateColumn(),
  actionsColumn((flag) => when(flag.state === "disabled", enableButton("Enable", flag.name, [flag]))),
];

/** @type {Page} */
export const featureFlagsPage = async () => {
  /** @type {Api.Feature[]} */
  const flags = await get("feature-flags");
  /** @param {Api.Feature} flag */
  const rank = ({ state, stability }) => Number(state === "enabled") + Number(stability === "required");
  flags.sort((a, b) => rank(a) - rank(b));
  const pending = flags.filter(({ state, stability }) => state === "disabled" && stability === "stable");
  return [
    heading("Feature flags", null, when(pending.length, enableButton("Enable all stable", "flags", pending))),
    when(pending.length, notice("warn", "Some stable flags are disabled. Enable them before the next upgrade.")),
    panel(table("feature flags", flags, FLAG_COLUMNS)),
  ];
};

/** @type {Page} */
export const deprecatedFeaturesPage = async () => {
  /** @type {[Api.Feature[], Api.Feature[]]} */
  const [features, used] = await Promise.all([get("deprecated-features"), get("deprecated-features/used")]);
  return [
    heading("Deprecated features"),
    panel(
      table("deprecated features", features, [
        NAME,
        { title: "Phase", key: "deprecation_phase", cell: (feature) => words(feature.deprecation_phase ?? "") },
        stateColumn(),
        {
          title: "Use",
          cell: (feature) =>
            when(
              used.some(({ name }) => name === feature.name),
              badge("in use", "warn"),
            ),
        },
      ]),
    ),
  ];
};
