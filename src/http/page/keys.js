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

/** Adds a query parameter to a path. */
const withParameter = (path, text) => `${path}${path.includes("?") ? "&" : "?"}${text}`;

/** A browser resolves the path segments . and .. even if they are encoded. */
const keyPath = (key, db) => withParameter(
  key === "." || key === ".." ? `/keys?key=${key}` : `/keys/${encodeURIComponent(key)}`,
  `db=${db}`);

/** Escapes the characters that are invisible or reorder text, so that names cannot be confused. */
const visible = (text, hidden = /[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}\u200b\ufeff]/gu) =>
  text.replace(hidden, (it) => `\\u{${it.codePointAt(0).toString(16)}}`);

/** Leaves nothing of a user's view to the next user. */
function forgetKeys() {
  readable = null;
  byId("find").reset();
  byId("list").replaceChildren();
}

/** Labels the databases, and lists the first keys as soon as there is a leader. */
function updateKeys({ best, health }) {
  const keysIn = (db) => best.gauges[db ? `db${db}_keys` : "keys"];
  for (const option of search.db.options) {
    const keys = keysIn(option.index);
    const count = keys ? ` (${number(keys)} ${keys === 1 ? "key" : "keys"})` : "";
    // Changing the text would close the open menu in some browsers.
    if (document.activeElement !== search.db) show(option, `${option.index}${count}`);
  }
  byId("find").inert = !readable;
  if (readable || isLanding) return;
  isLanding = true;
  land(keysIn, health.leader).finally(() => { isLanding = false; });
}

const note = (text) => make("p", "below", text);

function describeGrant({ right, prefix, db }) {
  const keys = prefix ? ` ${visible(prefix)}…` : "";
  return `${right}${keys}${db == null ? "" : ` in database ${db}`}`;
}

/** Shows the user, and the first database in which the user may read, preferably one with keys. */
async function land(keysIn, hasLeader) {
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
  const allowed = [...Array(DATABASES).keys()].filter((db) => grantsIn(db).length);
  search.db.value = allowed.find(keysIn) ?? allowed[0];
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
  byId("list").replaceChildren(end);
  if (!parts.length) return loadPage(end, listPath(prefix), level);
  const prefixes = parts.map((it) => ({ prefix: it, path: listPath(it) }));
  showPage(end, { keys: [], prefixes }, level);
}

/** Loads a page into the list whose last line is `end`. */
async function loadPage(end, path, level) {
  end.replaceChildren("loading…");
  const answer = await askAny(path);
  const body = await reasonOf(answer);
  // A late answer must not show the keys of one database under the number of another.
  if (!end.isConnected) return;
  if (answer.status === 401) return needLogin();
  if (answer.ok) return showPage(end, JSON.parse(body), level);
  const denied = `You may not read these keys of database ${database()}.`;
  end.replaceChildren(message(answer.status === 403 ? denied : body));
  if (answer.status >= 500) end.append(" ", button("Retry", () => loadPage(end, path, level)));
}

function showPage(end, { keys, prefixes = [], next }, level) {
  const isAll = !end.previousElementSibling && !next;
  const isOnlyChoice = isAll && !keys.length && prefixes.length === 1;
  if (isOnlyChoice && level.join) return level.join(prefixes[0]);
  const nameOf = (item) => item.key ?? item.prefix;
  const items = [...prefixes, ...keys];
  if (prefixes.length) items.sort((a, b) => nameOf(a) < nameOf(b) ? -1 : 1);
  const rows = items.map((item) => ("key" in item ? keyRow : prefixRow)(item, level));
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
function describe({ type, length, version, ttl_ms, lease }) {
  return [
    type,
    length != null && (type === "string" ? size(length) : `length ${number(length)}`),
    version && `version ${version}`,
    ttl_ms != null && `TTL ${span(ttl_ms)}`,
    lease != null && `with lease ${lease}`,
  ].filter(Boolean).join(", ");
}

function keyRow(item, level) {
  const says = make("span", "says quiet", describe(item));
  return listRow(item.key, { level, says, fill: (row) => openKey(row, item, says) });
}

/** A form for a new key. Saving fails if another client has created the key meanwhile. */
function newKey() {
  const name = make("input", "name"), told = message();
  const db = database();
  const writable = grantsIn(db).find((it) => it.right !== "read");
  name.setAttribute("aria-label", "name of the new key");
  name.value = search.prefix.value || (writable?.prefix ?? "");
  Object.assign(name, { autocapitalize: "none", placeholder: "name" });
  const save = async (body) => {
    if (!name.value) return name.focus();
    const item = { key: name.value, path: keyPath(name.value, db) };
    const headers = { "if-none-match": "*" };
    const answer = await change(item.path, { method: "PUT", body, headers }, told);
    if (answer?.status === 412) tell(told, "This key exists already.");
    if (!answer?.ok || !row.isConnected) return;
    const saved = keyRow(item, { prefix: "" }), end = byId("list").lastElementChild;
    row.replaceWith(saved);
    saved.open = true;
    if (!end.childElementCount) end.replaceChildren();
  };
  const editor = valueEditor({ name: "the new key", bytes: new Uint8Array() },
    { save, buttons: [button("Cancel", () => row.remove())], told });
  const row = make("div", "new", make("div", "title", name), make("div", "value", ...editor));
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
run();
