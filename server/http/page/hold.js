// A held cluster: what its release would start, and which checks wait for the release.

import { get } from "./api.js";
import { code, commandLink, count, empty, h, link, muted, plural, section, shorten, table, time } from "./dom.js";

const ROWS_SHOWN = 20;
const IN_USE = new Map([
  [true, "another cluster is at work on it"],
  [false, "no other cluster is at work on it"],
  [null, "whether another cluster is at work on it is not known"],
]);

/** The leader's latest dry run. It never fails, so that the rest of the overview is shown all the same. */
export const loadPreview = ({ held, leader }) => held && leader
  && get("cluster/hold").catch(({ message }) => ({ error: message }));

/** Every view but the overview shows only the restored log, which can look complete and is not. */
export const heldNotice = () => h("p.notice.warn", h("b", "Held: "),
  "nothing runs, and the sources' rows are not in the log yet. ", link("See what would start", "cluster", {}));

export function hold(cluster, preview, showsAll) {
  const found = preview?.dry_run;
  return [
    h("section", { id: "release" }, h("h2", "What the release would start"),
      found ? [summary(found, preview.checked_ns, cluster.log), due(found, showsAll)] : empty(whyUnknown(cluster, preview))),
    section("Checks that have not run", h("ul.card.summary.lines", { id: "unchecked" },
      unchecked(cluster, found).map((parts) => h("li", parts)))),
  ];
}

function whyUnknown({ leader }, preview) {
  if (!leader) return "This is not known without a leader.";
  return preview?.error ? `This is not known: ${shorten(preview.error)}` : "The leader is finding out…";
}

function summary({ due: number, settled, sources, shared = [] }, checkedNs, log) {
  const deliveries = Object.entries(log?.deliveries ?? {}).filter(([, each]) => each.resource && !each.restored);
  const obstacles = [...sources.filter((each) => each.obstacle), ...shared];
  return [
    obstacles.map(({ obstacle, remedy }) =>
      h("p.notice.bad", h("b", "The release would be refused, "), `because ${obstacle}.`, h("small", remedy))),
    h("ul.card.summary.lines",
      h("li", h("b", plural(number, "command")), " would start at once. ",
        "One that ends after the release also starts its follow-up. ", muted("Checked at ", time(checkedNs), ".")),
      settled > 0 && h("li", `${count(settled)} would not, because a source has their ending or cancellation.`),
      deliveries.map(([name, { offset }]) => h("li", "Delivery ", code(name),
        ` is confirmed, and would go on with the records after offset ${count(offset)}.`)),
      sources.map((each) => h("li", "Source ", code(each.name), ` ${progress(each)}; ${IN_USE.get(each.in_use)}.`))),
  ];
}

function progress({ gone_further: further, rows_taken: taken, keep_rows: keeps }) {
  if (further === null) return "does not show how far it has gone";
  if (!further) return "has not gone further than the backup";
  const fate = keeps ? "which keep_rows gives back" : "which this cluster will lack";
  return `has gone further than the backup${taken ? ` (rows and cancellations taken since, ${fate}: ${count(taken)})` : ""}`;
}

function due({ due: number, commands }, showsAll) {
  const shown = showsAll ? commands : commands.slice(0, ROWS_SHOWN);
  return [
    shown.length > 0 && table(shown, {
      // A row is not in the log yet, so it has no page of its own.
      "Id.wide": (row) => [row.source ? code(row.id) : commandLink(row.id),
        row.follows && h("small", "Follow-up of ", commandLink(row.follows))],
      "Effect.whole": (row) => [muted(row.resource, " / "), row.effect],
      From: (row) => (row.source ? ["source ", code(row.source)] : "the log"),
      Would: (row) => (row.in_doubt ? "go in doubt" : "run"),
    }),
    number > shown.length && h("p.muted", `And ${count(number - shown.length)} more. `, commands.length > shown.length
      ? link(`Show ${count(commands.length)}`, "cluster", { all: "true" })
      : ["List them with ", code("fencepost cluster release --dry-run --limit N"), "."]),
  ];
}

function unchecked({ resources, sources }, found) {
  const unknown = found ? found.sources.filter((each) => each.in_use === null) : sources;
  return [
    [h("b", "Losses. "), "No database is compared with the log until the release."],
    resources.length > 0 && [h("b", "Resources. "), "None has been claimed, so it is not known whether they work. ",
      "Only a SQL database shows whether the old cluster still uses it."],
    sources.length === 0
      && [h("b", "The old cluster. "), "There is no source, so it may be at work unnoticed."],
    ...unknown.map(({ name }) => [h("b", "Source ", code(name), ". "),
      "It is not known whether another cluster uses it, and its rows may be missing above."]),
  ].filter(Boolean);
}
