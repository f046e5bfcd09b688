"use strict";

// The settings table of the admin page. status.js calls it, and provides its helpers. Values are never parsed here.

const editor = {
  /** The latest response of coord-settings.json, and why a later request failed. */
  listing: null,
  failure: "",
  /** For each key, the unsaved `text` and the `row` on which it is based. Polling changes neither. */
  drafts: new Map(),
  /** The result of the latest save, for each key. */
  results: new Map(),
};

async function loadSettings() {
  try {
    const readAt = performance.now();
    editor.listing = {...await request("coord-settings.json"), readAt};
    editor.failure = "";
  } catch (error) {
    editor.failure = `Cannot load the settings. ${error.message}`;
  }
}

const storedSetting = key => editor.listing.rows.find(row => row.key === key);

function settingField({key, type, text}, draft, isPending) {
  if (text === null) return toned("dim", "Too large to edit here.");
  if (type === "None") return toned("dim", text);
  if (type === "bool") return h("button", {type: "button", role: "switch", value: "toggle", "aria-label": key, "aria-checked": text}, text);
  const shown = draft?.text ?? text;
  const rows = Math.min(shown.split("\n").length, 10);
  return h("textarea", {"aria-label": key, rows, spellcheck: "false", autocomplete: "off", readonly: isPending && ""}, shown);
}

function settingRow(stored) {
  const draft = editor.drafts.get(stored.key);
  const result = currentResult(editor.results, stored.key, {revision: stored.revision}, editor.listing.readAt);
  const row = draft?.row ?? stored;
  const isOutdated = row.revision !== stored.revision && !result?.isPending;
  const button = (value, label, revision) => h("button", {type: "button", value, "data-key": value, "data-revision": revision}, label);
  return h("tr", {"data-key": row.key, tabindex: -1},
    h("td", {}, row.key),
    h("td", {"data-label": "Type", class: "dim"}, row.type),
    h("td", {"data-label": "Value"}, h("div", {},
      settingField(row, draft, result?.isPending),
      isOutdated && h("div", {class: "warn"}, "Another client has changed the value to:", h("pre", {}, stored.text ?? "(too large to show)")),
      draft && h("p", {class: "actions", "data-key": "actions"}, button("save", "Save"), button("discard", "Discard"),
        isOutdated && row.type === stored.type && button("overwrite", "Overwrite", stored.revision)),
      resultLine(result, withCode))));
}

function settingsSection() {
  if (!data.session?.settings || !(editor.listing || editor.failure)) return null;
  const {prefix, count, rows = []} = editor.listing ?? {};
  const deleted = [...editor.drafts.values()].map(draft => draft.row).filter(row => !storedSetting(row.key));
  const found = [...deleted, ...rows].filter(row => matches([row.key]));
  const shown = found.filter((row, place) => place < limit("settings") || editor.drafts.has(row.key));
  return section("settings", {"data-title": "Settings"},
    heading("settings", "Settings", prefix),
    editor.failure && h("p", {class: "heading bad", role: "alert"}, editor.failure),
    shown.length > 0 && h("table", {},
      h("thead", {}, h("tr", {}, ["Key", "Type", "Value"].map(name => h("th", {scope: "col"}, name)))),
      h("tbody", {}, shown.map(settingRow))),
    showMore("settings", shown.length, found.length),
    count === 0 && note(withCode("There are no settings under this prefix. Add them with `coord put` or `coord import`.")),
    count > 0 && !found.length && note("No setting matches the search."),
    count > rows.length && note(withCode(`${number(count - rows.length)} more are not listed. Use \`coord export\`.`)));
}

async function saveSetting({key, revision}, text) {
  editor.results.set(key, {text: "Saving…", tone: "dim", isPending: true});
  render();
  let result;
  try {
    const headers = {"Content-Type": "application/json", "X-Coord-Token": (await request("session.json")).token};
    const reply = await request("coord-setting", {method: "POST", headers, body: JSON.stringify({key, revision, text})}, 60);
    result = ended(reply.message, "good", reply.state);
  } catch (error) {
    result = ended(error.message + (error.isUnanswered ? " Check whether the value was saved." : ""), "bad");
  }
  await loading;  // this load may have started before the write
  await refresh();
  if (result.tone === "good") editor.drafts.delete(key);
  showResult(editor.results, key, result);
}

document.addEventListener("input", ({target}) => {
  if (!target.matches("#settings textarea")) return;
  const {key} = target.closest("tr").dataset;
  const row = editor.drafts.get(key)?.row ?? storedSetting(key);
  editor.drafts.set(key, {row, text: target.value});
  editor.results.delete(key);
  render();
});

document.addEventListener("keydown", event => {
  const {target} = event;
  // Enter also confirms the text of an input method. Safari reports that only through the key code.
  const isComposing = event.isComposing || event.keyCode === 229;
  if (event.key !== "Enter" || event.shiftKey || isComposing || !target.matches("#settings textarea")) return;
  const {key} = target.closest("tr").dataset, draft = editor.drafts.get(key);
  const row = draft?.row ?? storedSetting(key);
  if (row.text.includes("\n") || target.value.includes("\n")) return;
  event.preventDefault();
  // This bypasses "Save", which may be guarded because the previous keystroke has made it appear.
  if (draft && !editor.results.get(key)?.isPending) saveSetting(row, draft.text);
});

document.addEventListener("click", ({target}) => {
  if (!target.matches("#settings td button")) return;
  const {key} = target.closest("tr").dataset;
  const stored = storedSetting(key);
  const draft = editor.drafts.get(key);
  if (editor.results.get(key)?.isPending) return;
  target.closest("td").querySelector("textarea")?.focus();  // the button may disappear
  if (target.value === "toggle") return saveSetting(stored, String(stored.text !== "true"));
  if (target.value === "save") return saveSetting(draft.row, draft.text);
  if (target.value === "overwrite") return saveSetting(stored, draft.text);
  editor.drafts.delete(key);
  editor.results.delete(key);
  render();
});
