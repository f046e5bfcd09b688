"use strict";

// Keeps a click or a key from starting an action that the user did not aim at. status.js changes the page through it.

/** A changed button ignores input for this many seconds, which is longer than a user needs to notice the change. */
const GUARD = 1;
const ACTION_BUTTONS = ".actions button, [role=switch]";

/** The timer that ends the guard, for each guarded button. */
const guards = new Map();
/** The pointer's last position, as an empty box, or null. */
let pointer = null;

const overlap = (a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom;

/** Return the meaning and the place of each action's button. All that identifies its target must be in `data-` attributes. */
const buttonStates = () => new Map([...document.querySelectorAll(ACTION_BUTTONS)].map(button => [button, {
  meaning: JSON.stringify([button.textContent, button.dataset, button.form?.dataset]),
  form: button.form,
  box: button.getBoundingClientRect(),
}]));

/** Call `change`, and guard each button that then has a new meaning, has the place of another, or has come under the pointer. */
function guardChanges(change) {
  const before = buttonStates(), places = [...before.values()];
  change();
  for (const [button, {meaning, form, box}] of buttonStates()) {
    const old = before.get(button), hasMoved = old?.box.top !== box.top || old.box.left !== box.left;
    // The button for a new run is a new element in the same form.
    const hasChanged = old ? old.meaning !== meaning : form && places.some(other => other.form === form);
    const isUnderPointer = pointer && overlap(box, pointer) && !(old && overlap(old.box, pointer));
    const hasDisplaced = hasMoved && places.some(other => other !== old && overlap(box, other.box));
    if (hasChanged || isUnderPointer || hasDisplaced) guard(button);
  }
  // Rendering has removed these marks.
  for (const button of guards.keys()) {
    if (button.getAttribute("aria-disabled") !== "true") button.classList.add("changed");
    button.setAttribute("aria-disabled", "true");
  }
}

function guard(button) {
  clearTimeout(guards.get(button));
  guards.set(button, setTimeout(() => {
    guards.delete(button);
    render();
  }, 1000 * GUARD));
}

// Enter and Space also arrive as clicks.
document.addEventListener("click", event => {
  if (!event.target.closest("[aria-disabled=true]")) return;
  event.preventDefault();
  event.stopPropagation();
}, {capture: true});

// A key that is held down would outlast the guard.
document.addEventListener("keydown", event => {
  if (event.repeat && event.key === "Enter" && event.target.matches(ACTION_BUTTONS)) event.preventDefault();
});

document.addEventListener("pointermove", ({clientX, clientY}) => pointer = new DOMRect(clientX, clientY));
