// --- the list of keys

const DATABASES = 16;
const PAGE = 20;       // entries per request
const NAME = 160;      // how many characters of a name a closed row shows
const MOST_INDENT = 6; // levels
const MOST_JOINED = 32; // prefixes in one row, each of which costs a request

const search = byId("find").elements;
const database = () => Number(search.db.value);

/** The user's grants on keys, once known. Each has a `prefix`, and a `db` if it is limited. */
let readable = null, isLanding = false;

const grantsIn = (db) => readable.filter((it) => (it.db ?? db) === db);

const writableIn = (db) => readable ? grantsIn(db).filter((it) => it.right !== "read") : [];

/** Percent-encodes a name as the nodes do, so that a key has only one encoded form. */
const encode = (name) => encodeURIComponent(name)
  .replace(/[!'()*]/g, (it) => `%${it.charCodeAt(0).toString(16).toUpperCase()}`);

/**
 * Where a key is. Its name is in the query, because browsers and proxies resolve `..` and `//` in a
 * path even if they are encoded, which would lead to another key.
 */
const locate = (name, encoded, db) =>
  ({ name, encoded, db, path: `/keys?key=${encoded}&db=${db}` });

/** Of a prefix that is not UTF-8, only the start is known. The node checks the rest. */
const mayWrite = ({ encoded, db }) =>
  writableIn(db).some((it) => encoded.startsWith(encode(it.prefix.split("\ufffd")[0])));

/** Escapes the characters that are invisible or reorder text, so that names cannot be confused. */
const visible = (text, hidden = /[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}\u200b\ufeff]/gu) =>
  text.replace(hidden, (it) => `\\u{${it.codePointAt(0).toString(16)}}`);

/** Leaves nothing of a user's view to the next user. `claimDrafts` decides about the drafts. */
function forgetKeys() {
  readable = null;
  byId("find").reset();
  show(byId("listed"), "");
  byId("list").replaceChildren();
}

const keysIn = (status, db) => status?.gauges[db ? `db${db}_keys` : "keys"];

/** Adds the number of keys to each database in the menu, if there is a current status. */
function labelDatabases(status) {
  // Changing the text would close the open menu in some browsers.
  if (CSS.supports("selector(:open)") && search.db.matches(":open")) return;
  for (const option of search.db.options) {
    const keys = keysIn(status, option.index);
    const count = keys ? ` (${number(keys)} ${keys === 1 ? "key" : "keys"})` : "";
    show(option, `${option.index}${count}`);
  }
}

/** Lists the first keys as soon as there is a leader. */
function updateKeys({ best, health }) {
  byId("find").inert = !readable;
  if (readable || isLanding) return;
  isLanding = true;
  land(best, health.leader).finally(() => { isLanding = false; });
}

const note = (text) => make("p", "below", text);

function describeGrant({ right, prefix, db }) {
  const keys = prefix ? ` ${visible(prefix)}…` : "";
  return `${right}${keys}${db == null ? "" : ` in database ${db}`}`;
}

/** Shows the user, and the first database in which the user may read, preferably one with keys. */
async function land(status, hasLeader) {
  const sentLogin = login;
  const answer = await askAny("/user");
  if (!answer.ok) return;
  const { user, grants } = await answer.json();
  if (login !== sentLogin || isStranger) return;
  const label = byId("user").firstElementChild;
  byId("user").hidden = !user;
  if (!hasLeader) {
    show(label, user ?? "");
    return byId("list").replaceChildren(note("Keys appear once there is a leader."));
  }
  show(label, `${user}: ${grants?.map(describeGrant).join(", ") || "no permissions"}`);
  const onKeys = grants?.filter((it) => it.right !== "backup") ?? [{ prefix: "" }];
  // A login that no leader has confirmed yet has no grants either, so the next round asks again.
  if (!onKeys.length) return byId("list").replaceChildren(note("You may not read any keys."));
  readable = onKeys;
  claimDrafts(user);
  const allowed = [...Array(DATABASES).keys()].filter((db) => grantsIn(db).length);
  search.db.value = allowed.find((db) => keysIn(status, db)) ?? allowed[0];
  byId("find").inert = false;
  list();
}

const listPath = (prefix) => `/keys?prefix=${encodeURIComponent(prefix)}&limit=${PAGE}` +
  `&db=${database()}${search.fold.checked ? "&delimiters=/:" : ""}`;

/** Lists the keys with the prefix. If the user may read only parts of them, lists these parts. */
function list() {
  const prefix = search.prefix.value;
  const granted = [...new Set(grantsIn(database()).map((it) => it.prefix))].sort();
  const widest = granted.filter((it) => !granted.some((by) => by !== it && it.startsWith(by)));
  const parts = widest.filter((it) => it !== prefix && it.startsWith(prefix));
  const level = { prefix: "", depth: 0 };
  const end = note("");
  byId("add").hidden = !writableIn(database()).length;
  byId("list").replaceChildren(end);
  show(byId("listed"), `listed at ${clock()}`);
  if (!parts.length) return loadPage(end, listPath(prefix), level);
  const prefixes = parts.map((it) => ({ prefix: it, path: listPath(it) }));
  showPage(end, { keys: [], prefixes }, level);
}

/** Loads a page into the list whose last line is `end`. */
async function loadPage(end, path, level) {
  const hadFocus = end.contains(document.activeElement), last = end.previousElementSibling;
  end.replaceChildren("loading…");
  const answer = await askAny(path);
  const body = await (answer.ok ? answer.text() : reasonOf(answer));
  // A late answer must not show the keys of one database under the number of another.
  if (!end.isConnected) return;
  if (answer.status === 401) return needLogin();
  const denied = `You may not read these keys of database ${database()}.`;
  if (answer.ok) showPage(end, JSON.parse(body), level);
  else end.replaceChildren(message(answer.status === 403 ? denied : body));
  if (answer.status >= 500) end.append(" ", button("Retry", () => loadPage(end, path, level)));
  // The button that had the focus is gone. The first new row, or else the next button, takes it.
  if (hadFocus && document.activeElement === document.body) {
    const first = last?.nextElementSibling ?? end.parentElement.firstElementChild;
    first.querySelector("summary, button")?.focus();
  }
}

function showPage(end, { keys, prefixes = [], next }, level) {
  const isAll = !end.previousElementSibling && !next;
  const isOnlyChoice = isAll && !keys.length && prefixes.length === 1;
  if (isOnlyChoice && level.join) return level.join(prefixes[0]);
  const nameOf = (item) => item.key ?? item.prefix;
  const items = [...prefixes, ...keys];
  if (prefixes.length) items.sort((a, b) => nameOf(a) < nameOf(b) ? -1 : 1);
  const rows = items.map((item) => ("key" in item ? listedKeyRow : prefixRow)(item, level));
  end.before(...rows);
  end.replaceChildren();
  if (next) end.append(button("More", () => loadPage(end, next, level)));
  if (isAll && !rows.length) end.append("no keys found");
  if (isOnlyChoice && !level.depth) rows[0].open = true;
}

/** A row whose content `fill` loads whenever it is opened. The enclosing prefix is dimmed. */
function listRow(text, { level, says, fill }) {
  const name = make("span", "name");
  const row = make("details", "", make("summary", "", name, says));
  const label = (shown) => {
    text = shown;
    const shared = text.startsWith(level.prefix) ? level.prefix : "";
    const cut = (part, most) => visible(row.open || part.length <= most ? part
      : `${part.slice(0, most / 2)}…${part.slice(-most / 2)}`);
    name.replaceChildren(make("span", "quiet", cut(shared, NAME / 4)),
      cut(text.slice(shared.length), NAME));
  };
  label(text);
  row.addEventListener("toggle", () => {
    label(text);
    row.children[1]?.remove();
    if (row.open) fill(row, label);
  });
  return row;
}

/**
 * A prefix whose only content is a longer prefix shares its row. Each opening starts from the
 * shortest one, because keys may have been added there.
 */
function prefixRow(first, level) {
  const depth = level.depth + 1;
  const row = listRow(first.prefix, { level, says: "", fill: (_, label) => {
    const end = note(""), inner = make("div", "", end);
    inner.style.setProperty("--depth", Math.min(depth, MOST_INDENT));
    row.append(inner);
    let joined = 0;
    const join = ({ prefix, path }) => {
      label(prefix);
      loadPage(end, path, { prefix, depth, join: ++joined < MOST_JOINED ? join : null });
    };
    join(first);
  } });
  row.className = "prefix";
  return row;
}

/** A key's type, length, version and expiry, as far as they are known. */
function describe(key) {
  const { type, length, version, lease, isGone } = key, left = timeLeft(key);
  return [
    isGone && "deleted or expired",
    type,
    length != null && (type === "string" ? size(length) : `length ${number(length)}`),
    version && `version ${version}`,
    // Another client may have extended the TTL, so the key need not have expired.
    left != null && (left ? `TTL ${span(left)}` : "TTL elapsed"),
    lease != null && `with lease ${lease}`,
    key.isExpiryUnknown && "TTL unknown",
  ].filter(Boolean).join(", ");
}

/** Describes a key in its row. The element keeps the key, so that its TTL can count down. */
function showKey(says, key) {
  says.key = key;
  show(says, describe(key));
}

/** `news` is a message for the row's first opening. */
function keyRow(place, level, key, news) {
  const says = make("span", "says quiet");
  showKey(says, key);
  return listRow(place.name, { level, says, fill: (row) => {
    openKey(row, place, says, news);
    news = null;
  } });
}

/** A listed name that is not UTF-8 is exact only in the item's path. */
function listedKeyRow(item, level) {
  const [, encoded] = item.path.match(/^\/keys(?:\/|\?key=)([^?&]*)/);
  return keyRow(locate(item.key, encoded, database()), level, { ...item, readAt: Date.now() });
}

/** A key's row outside the listing, which may be that of another database. */
function openedRow(place, news) {
  const row = keyRow(place, { prefix: "" }, {}, news);
  if (place.db !== database()) {
    row.firstElementChild.append(make("small", "", `in database ${place.db}`));
  }
  row.open = true;
  return row;
}

/** Keeps the focus at the place of a row that goes. */
function replaceRow(row, successor) {
  const { activeElement: focused, body } = document;
  const hadFocus = focused === body || row.contains(focused);
  row.replaceWith(successor);
  if (hadFocus) (successor.firstElementChild ?? successor).focus({ preventScroll: true });
}

function showDeleted(row) {
  const word = note("Key deleted.");
  Object.assign(word, { role: "status", tabIndex: -1 });
  replaceRow(row, word);
}

/** A form for a new key. Saving fails if another client has created the key meanwhile. */
function newKey() {
  const name = make("input", "name"), value = valueEditor("the new key"), { told } = value;
  const db = database(), suggested = search.prefix.value || (writableIn(db)[0]?.prefix ?? "");
  name.setAttribute("aria-label", "name of the new key");
  Object.assign(name, { value: suggested, autocapitalize: "none", placeholder: "name" });
  const save = async () => {
    if (!name.value) return name.focus();
    const place = locate(name.value, encode(name.value), db), body = value.read();
    if (!body) return;
    name.readOnly = true;
    const headers = { "if-none-match": "*" };
    const answer = await change(place.path, { method: "PUT", body, headers }, told);
    name.readOnly = false;
    if (answer?.status === 412) tell(told, "This key exists already.");
    if (!isDone(answer) || !keepDraft(false)) return;
    // What was typed during the request becomes a draft of the key.
    new KeyEditor(place, value).saved(answer, body, { readAt: Date.now() });
    if (!row.isConnected) return;
    const end = byId("list").lastElementChild;
    replaceRow(row, openedRow(place, "Created."));
    if (!end.childElementCount) end.replaceChildren();
  };
  const cancel = () => {
    keepDraft(false);
    row.remove();
  };
  const actions = make("p", "", button("Save", () => exclusively(row, save)),
    button("Cancel", cancel), value.kind, told);
  const title = make("div", "title", name, make("small", "", `in database ${db}`));
  const row = make("div", "new", title, make("div", "value", value.field, actions));
  const keepDraft = draftKeeper({
    element: row, label: () => `new key ${name.value}`, reopen: () => byId("list").prepend(row),
  });
  row.addEventListener("input", () => keepDraft(name.value !== suggested || value.isChanged()));
  value.field.addEventListener("input", () => tell(told, ""));
  name.addEventListener("paste", (event) => {
    if (!/[\r\n]/.test(event.clipboardData.getData("text/plain"))) return;
    event.preventDefault();
    tell(told, "Not pasted: this field would drop the line breaks of the name.");
  });
  byId("list").prepend(row);
  name.focus();
}

search.db.append(...Array.from({ length: DATABASES }, (_, db) => new Option(db, db)));
search.db.addEventListener("change", list);
search.fold.addEventListener("change", list);
byId("find").addEventListener("submit", (event) => {
  event.preventDefault();
  list();
});
byId("add").addEventListener("click", newKey);
setInterval(() => {
  for (const says of byId("list").querySelectorAll(".says")) showKey(says, says.key);
}, PERIOD / 2);
run();
