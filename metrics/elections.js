"use strict";

// The form that transfers an election. It uses the helpers in status.js.

/** The result of the latest transfer, for each election. */
const transfers = new Map();
/** The chosen `owner` for each election. `isGone` stays set even if a candidate of that name returns. */
const successors = new Map();

function transferForm(election) {
  const [leader] = election.holders;
  const state = {leader: leader?.owner, token: leader?.token_text};
  const result = currentResult(transfers, election.name, state, data.report.readAt);
  const isPossible = election.holders.length > 0 && election.queue.length > 0;
  const chosen = successors.get(election.name);
  if (!data.session?.actions || election.name.startsWith("shards:") || !(isPossible || result || chosen)) return null;
  const candidates = [...new Set(election.queue.map(candidate => candidate.owner))].sort(NAMES.compare);
  // A transfer that succeeds removes its successor from the candidates too.
  if (chosen && !result?.isPending) chosen.isGone ||= !candidates.includes(chosen.owner);
  const isGone = Boolean(chosen?.isGone), isSelected = owner => !isGone && owner === chosen?.owner;
  return h("div", {"data-key": "transfer"},
    h("form", {class: "actions", "data-election": election.name, "data-token": state.token},
      h("select", {name: "to", "aria-label": `Next leader of ${election.name}`},
        isGone && h("option", {"data-key": "gone", disabled: "", selected: ""}, "choose again"),
        h("option", {value: ""}, "any candidate"),
        candidates.map(owner => h("option", {value: owner, "data-key": `to ${owner}`, selected: isSelected(owner) && ""}, owner))),
      h("button", {type: "submit", "aria-disabled": String(!isPossible || isGone || Boolean(result?.isPending))}, "Transfer")),
    h("p", {class: "warn", role: "alert"}, isGone && `${chosen.owner} has left the list of candidates. Choose the next leader again.`),
    resultLine(result));
}

async function transferElection(button) {
  const {election: name, token} = button.form.dataset;
  const to = button.form.elements.to.value || null;
  transfers.set(name, PENDING);
  render();
  const result = await sendAction({action: "transfer", name, to, token});
  if (result.tone === "good") successors.delete(name);
  showResult(transfers, name, result);
  button.form?.reset();  // the list must show the choice that `successors` has
  refresh();
}

document.addEventListener("change", ({target}) => {
  if (!target.matches("#elections select")) return;
  const {election} = target.form.dataset;
  target.value ? successors.set(election, {owner: target.value}) : successors.delete(election);
  render();
});
