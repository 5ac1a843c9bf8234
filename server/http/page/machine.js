// The application's state machine: its version, its size, and the last comparison of its replicas.

import { get } from "./api.js";
import { badge, count, facts, h, muted, section, size, time } from "./dom.js";

/** Only a leader knows about comparisons. Without its answer, the rest of the overview is still worth showing. */
export const loadMachine = ({ leader, machine_bytes: bytes }) =>
  (leader?.machine && bytes != null ? get("machine").catch(() => null) : null);

export function machine({ best, log, node, machine_bytes: bytes }, program) {
  if (!best.machine) return null;
  const { version, newest, held_back_by: reasons } = best.machine;
  const holders = Object.entries(reasons).map(([name, reason]) => `${name} ${reason}`).join(", ");
  return section(log ? "The log's database" : "State machine", h("div.card.summary", { id: "machine" },
    facts({
      Version: count(version),
      [`Size on ${node}`]: bytes != null && size(bytes),
      "Last comparison": bytes != null && comparison(program),
    }),
    holders && h("small", `Version ${newest} is held back: ${holders}.`)));
}

function comparison(program) {
  if (!program) return muted("unknown");
  if (program.findings.split) return badge("the replicas differ", "bad");
  if (!program.comparison) return muted("none");
  const { began_ns: began, running, confirmed } = program.comparison;
  const outcome = confirmed ? badge("a majority agrees", "good") : badge("not confirmed", "warn");
  return [time(began), " ", running ? badge("under way") : outcome];
}
