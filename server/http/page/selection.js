// The commands that the viewer has selected, and the controls that select them and act on them.

import { announce, mayOperate } from "./actions.js";
import { bulkActions, isDecidable } from "./decisions.js";
import { count, h, muted } from "./dom.js";

/** The selected rows by id. The list is not refreshed while there are any. */
export const selection = new Map();
/** While all matches are being listed, the rows so far. They are selected only once they are complete. */
let found = null;

const changed = () => dispatchEvent(new Event("selected"));

export function clearSelection() {
  selection.clear();
  found = null;
}

function select(rows, selected) {
  found = null;
  for (const row of rows) {
    if (selected) selection.set(row.id, row);
    else selection.delete(row.id);
  }
  changed();
}

async function selectAll(findMore) {
  clearSelection();
  const own = found = [];
  changed(); // The regular refreshes show the progress.
  try {
    for (let cursor; cursor !== null;) {
      const page = await findMore(cursor);
      if (own !== found) return;
      own.push(...page.rows.filter(isDecidable));
      cursor = page.cursor;
    }
    if (!own.length) announce("No action applies to any of the matches.");
    select(own, true);
  } catch (error) {
    if (own !== found) return;
    announce(`Nothing was selected: ${error.message}`);
    select([], false);
  }
}

/** `isOutdated` says that the rows are still those of earlier filters. */
export function checkbox(cluster, label, rows, isOutdated) {
  const covered = rows.filter(isDecidable);
  return mayOperate(cluster) && h("input", {
    type: "checkbox",
    "aria-label": label,
    disabled: isOutdated || !covered.length,
    checked: covered.length > 0 && covered.every((row) => selection.has(row.id)),
    onclick: ({ target }) => select(covered, target.checked),
    onkeydown: (event) => {
      if (event.key !== "Enter") return;
      event.preventDefault(); // The same key press would also click the button.
      document.querySelector(".selection button:enabled")?.focus();
    },
  });
}

/** These precede the list, so that the keyboard reaches the actions at once. `findMore(cursor)` lists the matches. */
export function selectionControls(cluster, rows, isOutdated, findMore) {
  const clear = () => {
    clearSelection();
    changed();
  };
  const chosen = [...selection.values()];
  return mayOperate(cluster) && [
    h("div.all",
      h("label.choice", checkbox(cluster, null, rows, isOutdated), muted("Select this page")),
      h("button", { disabled: isOutdated, onclick: () => selectAll(findMore) }, "Select all matches")),
    h("div.card.selection", { role: "group", "aria-label": "Selection" }, Boolean(found || chosen.length) && [
      h("b", { role: "status" }, found ? `${count(found.length)} found so far` : `${count(chosen.length)} selected`),
      h("small", !found && "Enter on a checkbox leads here."),
      h("div.buttons", bulkActions(cluster, chosen, () => select(chosen, false))),
      h("button", { onclick: clear }, "Clear"),
    ]),
  ];
}
