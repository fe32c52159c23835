/** Anything that lit-html can render. */
type View = import("lit-html").TemplateResult | Node | string | number | null | undefined | View[];

/** Loads a page's data and returns its content. The arguments are the decoded segments after the section's. */
type Page = (...segments: string[]) => Promise<View>;

type Role = "management" | "policymaker" | "monitoring" | "administrator";

/** What an action would do if it were taken now. */
interface Effect {
  view: View;
  /** How much it would lose, usually in messages. */
  loss?: number;
  /** Keys for the dangers in `view` that have no size, such as a shovel that would break. */
  risks?: string[];
  /** The query that makes the node accept the loss. */
  consent?: string;
}

interface Column<Row> {
  title: string;
  /** The dotted path of the field to sort by, and to show if there is no `cell`. */
  key?: string;
  /** Other fields that `cell` reads. */
  needs?: string[];
  cell?: (row: Row) => View;
  numeric?: boolean;
  hidden?: boolean;
  /** Hidden on a phone. */
  wide?: boolean;
  /** Other fields that the filter of a loaded table matches. */
  searched?: string[];
}
