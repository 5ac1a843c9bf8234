// Routing, polling, sign-in and the connection's state.

import { credential, get } from "./api.js";
import { clusterView, sample } from "./cluster.js";
import { commandView } from "./command.js";
import { commandsView } from "./commands.js";
import { badge, code, h, holdFocus, href, muted, problem, time, update } from "./dom.js";
import { assess, readErrors } from "./health.js";
import { heldNotice } from "./hold.js";
import { cursorsView } from "./log.js";
import { lossesView } from "./losses.js";
import { recordsView } from "./records.js";
import { scopesView } from "./scopes.js";
import { clearSelection, selection } from "./selection.js";

const POLL_MS = 1000;
const SLOW_POLL_MS = 10000;
const TYPING_MS = 250;
const VIEWS = {
  cluster: clusterView, commands: commandsView, command: commandView, losses: lossesView, scopes: scopesView,
  records: recordsView, cursors: cursorsView,
};
const main = document.querySelector("main");

let cluster = null;
let failure = null; // Of the last request for the cluster.
let route = null; // The view's name and query, and the data or error that it loaded.

const denied = () => [401, 403].includes(failure?.status);
// Rows must not move away while the viewer aims at one, or has selected some.
const paused = () => selection.size > 0
  || Boolean(main.querySelector(".list td :is(a, input):is(:hover, :focus-visible)"));

/** Repeats `load` and hands its result to `accept`. Returns a function that restarts it, dropping answers under way. */
function poller(load, accept, backoff) {
  let latest;
  return function restart(delay = 0) {
    clearTimeout(latest);
    const own = setTimeout(async () => {
      const started = performance.now();
      const [data, error] = await load().then((value) => [value, null], (reason) => [null, reason]);
      if (own !== latest) return;
      accept(data, error);
      const rest = document.hidden ? SLOW_POLL_MS : error ? 0 : backoff * (performance.now() - started);
      if (!denied()) restart(Math.min(Math.max(POLL_MS, rest), SLOW_POLL_MS));
      render();
    }, delay);
    latest = own;
  };
}

async function loadCluster() {
  const body = await get("cluster");
  if (route.name === "cluster") await readErrors(body.findings);
  return assess(body);
}

const refreshCluster = poller(loadCluster, (data, error) => {
  if (data && (!cluster || failure || data.leader?.term !== cluster.leader?.term)) refreshView();
  // A cluster that was restored or founded anew has other commands at the indexes of the selected ones.
  const [before, now] = [cluster, data].map((each) => each?.best.history.origin);
  if (before && now && before !== now) navigate();
  failure = error;
  if (data) sample(data, route.name === "cluster");
  if (denied()) {
    cluster = route.data = null;
    clearSelection();
  } else cluster = data ? { ...data, received: Date.now() } : cluster && { ...cluster, stale: true };
}, 0);

// A search can be expensive for the node, so slow requests are repeated less often.
const refreshView = poller(async () => cluster && VIEWS[route.name].load(cluster, route.query), (data, error) => {
  route.error = error;
  if (data && !(route.loaded && paused())) Object.assign(route, { data, loaded: true });
}, 4);

function refresh() {
  refreshCluster();
  refreshView();
}

function render() {
  const state = denied() ? "Sign in" : failure ? "Disconnected" : cluster?.verdict ?? "Connecting";
  document.title = `${state} · ${cluster?.cluster_id ?? "fencepost"}`;
  main.classList.toggle("stale", Boolean(cluster?.stale || (route.error && route.data)));
  for (const tab of document.querySelectorAll("nav a")) {
    tab.ariaCurrent = tab.hash.startsWith(`#${route.name}`) ? "page" : null;
  }
  document.querySelector("nav [href='#records']").hidden = !cluster?.log;
  update(document.querySelector("#session"), !denied() && session(state));
  update(document.querySelector("#connection"), !denied() && connection());
  const keepFocus = holdFocus();
  if (denied()) update(main, signIn());
  else if (cluster) update(main, VIEWS[route.name].render(cluster, route.data, route.query));
  keepFocus();
}

function session(state) {
  const signOut = () => {
    credential.clear();
    location.reload();
  };
  return [
    badge(state, failure ? "bad" : cluster?.tone),
    cluster && [
      muted(cluster.cluster_id, " via ", cluster.node),
      muted(paused() ? "list paused" : ["updated ", time(cluster.received * 1e6)]),
      h("span", { title: `Roles: ${cluster.caller.roles.join(", ")}` }, cluster.caller.name),
    ],
    credential.get() && h("button", { onclick: signOut }, "Sign out"),
  ];
}

function connection() {
  if (failure) {
    return h("p.notice.bad", h("b", "Disconnected: "), `${failure.message}. `,
      cluster && ["This is the state at ", time(cluster.received * 1e6), ". "],
      "Retrying; other nodes may still be up.");
  }
  if (cluster?.held && cluster.leader && route.name !== "cluster" && !route.error) return heldNotice();
  if (!cluster || cluster.leader || route.name === "cluster") return route.error && problem(route.error);
  // A node that may have missed a revocation shows credential holders only its status.
  return h("p.notice.warn", "No leader is confirmed. ", route.data && !route.error
    ? `This is what ${cluster.node} knows, which may be out of date.` : "This view resumes when there is one.");
}

function signIn() {
  const onsubmit = ({ target }) => {
    credential.set(target.elements.token.value.trim());
    refreshCluster();
  };
  const field = { name: "token", type: "password", required: true, autofocus: true, pattern: "\\s*[!-~]+\\s*" };
  return h("form.card", { id: "sign-in", onsubmit },
    h("h1", "Sign in"),
    h("label", "Token", h("input", field)),
    h("button.primary", "Sign in"),
    h("p.muted", "Create a token with ", code("fencepost token create NAME --role read"),
      ". It is kept until you close this tab. ",
      "To use a client certificate instead, import it into your browser and restart the browser."),
    (credential.get() || failure.status === 403) && problem(failure));
}

function navigate() {
  const [name, ...query] = location.hash.slice(1).split("?");
  route = {
    name: Object.hasOwn(VIEWS, name) ? name : "cluster",
    query: Object.fromEntries(new URLSearchParams(query.join("?"))),
  };
  clearSelection();
  document.querySelector("dialog").close();
  main.replaceChildren();
  render();
  refreshView();
}

main.addEventListener("submit", (event) => event.preventDefault());
main.addEventListener("input", ({ target: { form } }) => {
  if (!form?.matches(".filters")) return;
  const valueOf = ({ type, value }) => (type === "datetime-local" ? new Date(value).toJSON() : value);
  route.query = Object.fromEntries([...form.elements].filter(valueOf).map((field) => [field.name, valueOf(field)]));
  clearSelection();
  route.loaded = false;
  history.replaceState(null, "", href(route.name, route.query));
  render(); // The links on the page carry the filters.
  refreshView(TYPING_MS);
});
addEventListener("hashchange", () => {
  navigate();
  main.focus({ preventScroll: true });
  scrollTo(0, 0);
});
addEventListener("changed", refresh);
addEventListener("selected", render);
addEventListener("counted", render);
document.addEventListener("visibilitychange", refresh);
navigate();
refreshCluster();
