// --- one open key

/* global PATIENCE, PERIOD, areEqual, askAny, byHope, byId, clock, contentOf, draftKeeper, drafts,
   login, make, mayWrite, needLogin, openedRow, send, show, showDeleted, showKey, valueEditor */
/* exported openKey */

const ELEMENTS = 50;    // how many elements of a collection are shown at first
const MOST_ELEMENTS = 1000; // the node's limit on a preview
const TTL_SLACK = 5000; // how far a TTL may be from the expected one and count as unchanged, in ms

/** Reads a string's bytes or some elements of a collection. Throws the reason for a failure. */
async function readKey(path, limit) {
  const answer = await askAny(path), readAt = Date.now();
  if (answer.ok) {
    const bytes = new Uint8Array(await answer.arrayBuffer());
    const [ttl_ms, lease] = ["kv-ttl-ms", "kv-lease"].map((name) => answer.headers.get(name));
    return { ...stringOf(answer, bytes), ttl_ms, lease, readAt };
  }
  const why = await reasonOf(answer);
  if (why.startsWith("key not found")) return { isGone: true };
  if (!why.startsWith("wrong type")) throw new Error(why);
  const preview = await askAny(`${path}&preview&limit=${limit}`);
  if (!preview.ok) throw new Error(await reasonOf(preview));
  let key = await preview.json();
  if (key.type === "stream" && key.items.length < key.length) {
    // Large entries can exceed the limit on a reply. Then the oldest ones are shown.
    const newest = await askAny(`${path}&preview=newest&limit=${limit}`);
    if (newest.ok) key = { ...await newest.json(), isNewest: true };
  }
  if (key.type === "stream" && !key.isNewest) key.items.reverse();
  return { ...key, etag: `"${key.revision}"`, readAt };
}

/** Reads a key's TTL and lease. Another client can change them without changing the ETag. */
async function readExpiry(path) {
  const answer = await askAny(`${path}&preview&limit=0`, PATIENCE);
  const { ttl_ms, lease } = answer.ok ? await answer.json() : {};
  return { ttl_ms, lease, isExpiryUnknown: !answer.ok, readAt: Date.now() };
}

/** What the response to a read or a write tells about a string. */
const stringOf = ({ headers }, bytes) => ({
  type: "string", bytes, length: bytes.length, version: headers.get("kv-version"),
  // A proxy that compresses a response marks its ETag as weak.
  etag: headers.get("etag")?.replace(/^W\//, ""),
});

/** A node explains a failure in plain text. A proxy sends a page of HTML. */
const isOfNode = (answer) => answer.headers.get("content-type")?.startsWith("text/plain");

const reasonOf = async (answer) =>
  [414, 431].includes(answer.status) ? "This name is too long for HTTP. Use kvcli."
    : isOfNode(answer) ? answer.text() : `A proxy has answered with status ${answer.status}.`;

const timeLeft = ({ ttl_ms, readAt }) =>
  ttl_ms == null ? null : Math.max(0, ttl_ms - (Date.now() - readAt));

const unchanged = (key) => key.isGone ? { "if-none-match": "*" } : { "if-match": key.etag };

const isDone = (answer) => answer?.status === 204;

/** Sends a write once, and shows a failure in `told`. Resolves to the response, if any. */
async function change(path, options, told) {
  const unknown = "the outcome is unknown. Reopen the key to check.", sentLogin = login;
  tell(told, "Waiting for the node…", "quiet");
  try {
    const answer = await send(byHope()[0], path, { patience: 10 * PERIOD, ...options });
    if (answer.status === 401 && login === sentLogin) needLogin();
    const why = isDone(answer) ? "" : await reasonOf(answer);
    tell(told, answer.status >= 500 && !isOfNode(answer) ? `${why} So ${unknown}` : why);
    return answer;
  } catch {
    tell(told, `No response, so ${unknown}`);
  }
}

/** Runs one action of an editor at a time. A second write would conflict with the first. */
async function exclusively(element, act) {
  if (element.getAttribute("aria-busy")) return;
  element.setAttribute("aria-busy", "true");
  try {
    await act();
  } finally {
    element.removeAttribute("aria-busy");
  }
}

function message(text = "") {
  const made = make("span", "", text);
  made.setAttribute("role", "alert");
  return made;
}

/** Shows a failure, or with a `tone` of "good" or "quiet" another message. */
function tell(element, text, tone = "") {
  element.className = tone;
  show(element, text);
}

/** The second click of a double click does nothing: the first may have changed what is there. */
function button(text, act) {
  const made = make("button", "", text);
  made.type = "button";
  made.addEventListener("click", (event) => event.detail > 1 || act());
  return made;
}

/** Sets an element's children to those that are truthy. Those that stay keep the focus. */
function arrange(parent, ...children) {
  const wanted = children.filter(Boolean);
  for (const child of [...parent.children]) if (!wanted.includes(child)) child.remove();
  wanted.forEach((child, place) => {
    if (parent.children[place] !== child) parent.insertBefore(child, parent.children[place]);
  });
  return parent;
}

/** Shows a key's content and its TTL below its row, with the draft if there is one. */
function openKey(row, place, says, news) {
  const draft = [...drafts].find((editor) => editor.place?.path === place.path);
  const editor = draft ?? new KeyEditor(place, valueEditor(place.name));
  editor.says = says;
  row.append(editor.element);
  editor.render();
  editor.run(async () => {
    tell(editor.told, news ? `${news} Loading…` : "Loading…", "quiet");
    const isLoaded = await editor.load();
    if (news && isLoaded && !editor.value.isChanged()) tell(editor.told, news, "good");
  });
}

class KeyEditor {
  /** The key as it was last read or written. Every write is conditional on its ETag. */
  key = null;
  /** Whether the key has changed under a draft. Its content is then shown beside the draft. */
  hasConflict = false;
  isAskingToDelete = false;
  limit = ELEMENTS;
  element = make("div", "value");

  constructor(place, value) {
    Object.assign(this, { place, value, told: value.told, keepDraft: draftKeeper(this) });
    value.setName(place.name);
    this.ttl = ttlEditor(this);
    const action = (text, act) => button(text, () => this.run(act));
    const ask = (isAsking) => () => { this.isAskingToDelete = isAsking; };
    this.parts = {
      save: action("Save", () => this.save()),
      overwrite: action("Overwrite", () => this.save()),
      discard: action("Discard changes", () => this.discard()),
      remove: action("Delete", ask(true)),
      // The confirmation is elsewhere than Delete, so that no repeated click or key reaches it.
      question: make("p", "", message("Delete this key?"),
        action("Confirm delete", () => this.remove()), action("Keep", ask(false))),
      truncated: make("p", "quiet", "Value truncated. Use kvcli for large values."),
      more: action("More elements", () => {
        this.limit = Math.min(4 * this.limit, MOST_ELEMENTS);
        return this.load();
      }),
      rest: make("p", "quiet", "For all elements, use kvcli export or a Redis client."),
      age: make("small"), actions: make("p"), content: make("div"), newer: make("div", "newer"),
    };
    this.element.addEventListener("input", ({ target }) => {
      if (target === value.kind) return;
      tell(this.told, value.isChanged() ? "Unsaved changes." : "", "quiet");
      this.render();
    });
  }

  label() {
    return this.place.db ? `${this.place.name} (database ${this.place.db})` : this.place.name;
  }

  reopen() {
    byId("list").prepend(openedRow(this.place));
  }

  run(act) {
    return exclusively(this.element, async () => {
      await act();
      this.render();
    });
  }

  render() {
    const { key, value, parts, hasConflict, told } = this;
    const isDraft = hasConflict || value.isChanged(), isUnsaved = isDraft || this.ttl.isTyped();
    this.keepDraft(isUnsaved);
    if (!key) return arrange(this.element, told);
    if (this.says) showKey(this.says, key);
    const isWritable = mayWrite(this.place), mayChange = isWritable && !key.isGone;
    const hasField = key.bytes || isDraft;
    value.field.readOnly = !isWritable || value.isTruncated;
    parts.save.disabled = hasConflict || value.isTruncated;
    parts.overwrite.hidden = !isWritable;
    const isPart = !hasField && key.items?.length < key.length;
    // A preview also ends at a number of bytes.
    const hasMore = isPart && key.items.length === this.limit && this.limit < MOST_ELEMENTS;
    arrange(parts.actions, isWritable && hasField && parts.save, hasMore && parts.more,
      mayChange && parts.remove, hasField && value.kind, isUnsaved && parts.discard, parts.age,
      told);
    arrange(this.element, hasField ? value.field : parts.content, isPart && !hasMore && parts.rest,
      value.isTruncated && parts.truncated, parts.actions,
      mayChange && this.isAskingToDelete && parts.question, hasConflict && parts.newer,
      mayChange && this.ttl.render());
  }

  /** Reads the key, and keeps a draft. Resolves to whether the read has succeeded. */
  async load() {
    const { value, parts, key: old } = this;
    try {
      this.key = await readKey(this.place.path, this.limit);
    } catch (error) {
      tell(this.told, error.message);
      return false;
    }
    show(parts.age, `as of ${clock()}`);
    const { bytes, isGone } = this.key;
    if ((this.hasConflict || value.isChanged()) && !value.holds(bytes)) {
      this.hasConflict ||= !areEqual(bytes, old.bytes);
      value.setStored(bytes);
    } else {
      this.hasConflict = false;
      value.reset(bytes);
    }
    const gone = () => make("p", "", "This key has been deleted, or has expired.");
    parts.content.replaceChildren(...isGone ? [gone()] : bytes ? [] : contentOf(this.key));
    if (this.hasConflict) {
      const newer = isGone ? [gone()]
        : [make("p", "", `The key now holds this ${this.key.type}:`), ...contentOf(this.key)];
      show(parts.overwrite, isGone ? "Create again, without a TTL" : "Overwrite");
      parts.newer.replaceChildren(...newer, make("p", "", parts.overwrite));
    }
    tell(this.told, value.isChanged() ? "Unsaved changes." : "", "quiet");
    return true;
  }

  async save() {
    const body = this.value.read(), headers = unchanged(this.key);
    if (!body) return;
    const answer = await change(this.place.path, { method: "PUT", body, headers }, this.told);
    if (isDone(answer)) return this.saved(answer, body, await readExpiry(this.place.path));
    if (answer?.status !== 412 || !await this.load()) return;
    // An earlier save may have succeeded without a response.
    if (areEqual(this.key.bytes, body)) tell(this.told, "The key has this value already.", "quiet");
    else tell(this.told, "Not saved: the key has changed since you opened it.");
  }

  saved(answer, body, expiry) {
    this.key = { ...stringOf(answer, body), ...expiry };
    show(this.parts.age, `as of ${clock()}`);
    this.hasConflict = false;
    this.value.setStored(body);
    if (this.value.isChanged()) tell(this.told, "What you typed after Save is unsaved.", "quiet");
    else if (this.ttl.isTyped()) tell(this.told, "The value is stored, but not the TTL.");
    else tell(this.told, "Saved.", "good");
    this.render();
  }

  async remove() {
    this.isAskingToDelete = false;
    const headers = unchanged(this.key);
    const answer = await change(this.place.path, { method: "DELETE", headers }, this.told);
    if (isDone(answer)) {
      this.key = { isGone: true };
      this.discard();
      const row = this.element.closest("details");
      if (row) showDeleted(row);
    } else if (answer?.status === 412 && await this.load() && !this.key.isGone) {
      tell(this.told, "Not deleted: the key has changed since you opened it.");
    }
  }

  discard() {
    this.hasConflict = false;
    this.value.reset(this.key.bytes);
    this.ttl.clear();
    tell(this.told, "");
  }
}

/** Sets or removes a TTL, if the key's content and TTL are still those on the page. */
function ttlEditor(editor) {
  const field = make("input"), told = message(), leased = make("p", "quiet");
  Object.assign(field, { placeholder: "90s, 1h30m, 7d", required: true, autocapitalize: "none" });
  const { path } = editor.place;
  let wanted;
  const apply = (ttl, isForced) => editor.run(async () => {
    const { key } = editor, typed = field.value;
    wanted = ttl;
    // No condition of a PATCH notices a lease that was attached after the key was opened.
    tell(told, "Waiting for the node…", "quiet");
    const { lease } = await readExpiry(path);
    if (lease != null) return tell(told, `This key now expires with lease ${lease}.`);
    const left = timeLeft(key);
    const expected = left == null ? "none" : `${Math.max(0, left - TTL_SLACK)}-${left + TTL_SLACK}`;
    const query = `ttl=${encodeURIComponent(ttl)}${isForced ? "" : `&if_ttl_ms=${expected}`}`;
    const answer = await change(`${path}&${query}`,
      { method: "PATCH", headers: isForced ? {} : unchanged(key) }, told);
    // A busy counter changes faster than anybody can reopen it.
    force.hidden = answer?.status !== 412;
    if (!force.hidden) tell(told, "The key or its TTL has changed since you opened it.");
    if (!isDone(answer)) return;
    // The ETag stays that of the content on the page, so that Save overwrites no newer value.
    Object.assign(key, await readExpiry(path));
    if (field.value !== typed) return tell(told, "What you typed since is not set.", "quiet");
    field.value = "";
    tell(told, ttl === "none" ? "TTL removed." : "TTL set.", "good");
    if (!editor.value.isChanged()) tell(editor.told, "");
  });
  const remove = button("Remove TTL", () => apply("none"));
  const force = button("Apply anyway", () => apply(wanted, true));
  const forgetResult = () => {
    force.hidden = true;
    tell(told, "");
  };
  forgetResult();
  field.addEventListener("input", forgetResult);
  const form = make("form", "ttl",
    make("label", "", "TTL ", field), make("button", "", "Set TTL"), remove, told, force);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    // The list writes "1 h 30 min". A space between two digits stays an error.
    apply(field.value.trim().replace(/ (?=[a-z])|(?<=[a-z]) /g, ""));
  });
  return {
    isTyped: () => field.value !== "",
    clear() {
      field.value = "";
      forgetResult();
    },
    render() {
      const { lease, ttl_ms } = editor.key;
      remove.hidden = ttl_ms == null;
      if (lease == null) return form;
      // A TTL would detach the key, so a lock would outlive its holder.
      show(leased, `This key expires with lease ${lease}.`);
      return leased;
    },
  };
}
