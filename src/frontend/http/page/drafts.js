// --- unsaved text

/* global button, byId, readable, show, visible */
/* exported claimDrafts, draftKeeper, showKeptDrafts */

/** The editors with unsaved text. Each has an `element`, a `label()` and a `reopen()`. */
let drafts = new Set();
/** The user who has typed them; null in a cluster without users. */
let author = null;
/** The drafts that have a button above the list, because their rows are closed or gone. */
let closedDrafts = [];

/**
 * Returns a function that records whether an editor has unsaved text. That function returns false
 * once the drafts have been forgotten, so that a late response brings none to the next user.
 */
function draftKeeper(editor) {
  const own = drafts;
  return (isUnsaved) => {
    if (isUnsaved) own.add(editor);
    else own.delete(editor);
    showDrafts();
    return own === drafts;
  };
}

function forgetDrafts() {
  drafts = new Set();
}

/** Drafts outlast a login that a node has refused, but no other user gets them. */
function claimDrafts(user) {
  if (author && author !== user) forgetDrafts();
  author = user;
}

/** Tells on the login form what becomes of the drafts. */
function showKeptDrafts() {
  byId("kept").hidden = !drafts.size;
  const condition = author ? `only if ${author} logs in again` : "until you have logged in";
  show(byId("kept"), drafts.size ? `Your unsaved changes are kept ${condition}.` : "");
}

function showDrafts() {
  const now = readable ? [...drafts].filter((draft) => !draft.element.isConnected) : [];
  // New buttons would lose the focus.
  if (now.length === closedDrafts.length && now.every((it) => closedDrafts.includes(it))) return;
  closedDrafts = now;
  const buttons = now.map((draft) => button(visible(draft.label()), () => draft.reopen()));
  byId("drafts").replaceChildren("Unsaved:", ...buttons);
  byId("drafts").hidden = !now.length;
}

new MutationObserver(showDrafts).observe(byId("list"), { childList: true, subtree: true });

addEventListener("beforeunload", (event) => {
  if (drafts.size) event.preventDefault();
});
