"use strict";

// The form that transfers an election. It uses the helpers in status.js.

/** The result of the latest transfer, for each election. */
const transfers = new Map();

function transferForm(election) {
  const [leader] = election.holders;
  const state = {leader: leader?.owner, token: leader?.token_text};
  const result = currentResult(transfers, election.name, state, data.report.readAt);
  const isPossible = election.holders.length > 0 && election.queue.length > 0;
  if (!data.session?.actions || election.name.startsWith("shards:") || !(isPossible || result)) return null;
  const candidates = [...new Set(election.queue.map(candidate => candidate.owner))].sort(NAMES.compare);
  return h("div", {"data-key": "transfer"},
    h("form", {class: "actions", "data-election": election.name, "data-token": state.token},
      h("select", {name: "to", "aria-label": `Next leader of ${election.name}`},
        h("option", {value: ""}, "any candidate"),
        candidates.map(owner => h("option", {value: owner, "data-key": owner}, owner))),
      h("button", {type: "submit", "aria-disabled": String(!isPossible || Boolean(result?.isPending))}, "Transfer")),
    resultLine(result));
}

async function transferElection(button) {
  if (button.getAttribute("aria-disabled") === "true") return;
  const {election: name, token} = button.form.dataset;
  const to = button.form.elements.to.value || null;
  transfers.set(name, PENDING);
  render();
  transfers.set(name, await sendAction({action: "transfer", name, to, token}));
  render();
  refresh();
}
