// Buttons that change something. Each opens a confirmation that says what will happen.

import { h, problem, update } from "./dom.js";

const TOAST_MS = 6000;
const dialog = document.querySelector("dialog");
const toast = document.querySelector("#toast");
let toastTimer;

/**
 * A button, or nothing if the viewer may not operate. `spec` has label, question, consequence, send(formValues)
 * and done(reply), and optionally fields() for the form.
 */
export function action(cluster, spec) {
  if (!cluster.caller.roles.some((role) => role === "operate" || role === "peer")) return null;
  return h("button", { disabled: cluster.stale || !cluster.leader, onclick: () => confirm(spec) }, spec.label);
}

function confirm({ label, question, consequence, send, done, fields }) {
  const failure = h("div");
  const submit = h("button.primary", label);
  const back = h("button", { type: "button", autofocus: true, onclick: () => dialog.close() }, "Go back");
  const form = h("form", { onsubmit },
    h("h2", { id: "question" }, question), h("p", { id: "consequence" }, consequence),
    fields?.(), failure, h("div.buttons", back, submit));

  async function onsubmit(event) {
    event.preventDefault();
    submit.disabled = back.disabled = true;
    try {
      announce(done(await send(Object.fromEntries(new FormData(form)))));
      if (form.isConnected) dialog.close();
    } catch (error) {
      if (!error.code) error.message += ". The request may have taken effect: check before you repeat it.";
      if (form.isConnected && dialog.open) update(failure, problem(error));
      else announce(`${label}: ${error.message}`);
    }
    submit.disabled = back.disabled = false;
    dispatchEvent(new Event("changed"));
  }

  dialog.replaceChildren(form);
  dialog.showModal();
}

function announce(text) {
  update(toast, text);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => update(toast), TOAST_MS);
}
