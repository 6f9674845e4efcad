// --- keys

const MOST = 1 << 20; // how many bytes a value may have that is changed here

let hasKeys = false, more = null;

/** Who looks, and the keys that he may see. */
async function firstKeys() {
  hasKeys = true;
  const answer = await askAny("/user");
  if (!answer.ok) return;
  const { user, grants } = await answer.json();
  byId("user").hidden = !user;
  const may = (grants ?? []).map(({ right, prefix }) => prefix ? `${right} ${prefix}…` : right);
  show(byId("user").firstElementChild, `${user}: ${may.join(", ") || "no permissions"}`);
  const { prefix } = byId("find").elements;
  if (!prefix.value && grants?.length && !grants.some((it) => !it.prefix)) {
    prefix.value = grants[0].prefix;
  }
  list();
}

/** Shows the keys that begin with what was typed, or those that follow the ones shown. */
async function list(path) {
  const { prefix } = byId("find").elements;
  const answer = await askAny(path ?? `/keys?prefix=${encodeURIComponent(prefix.value)}&limit=10`);
  if (answer.status === 401) return needLogin();
  const page = answer.ok ? await answer.json() : { keys: [], next: null };
  if (!path) byId("list").replaceChildren();
  byId("list").append(...page.keys.map(keyRow));
  const none = byId("list").childElementCount ? "" : "no keys found";
  show(byId("said"), answer.ok ? none : await answer.text());
  more = page.next;
  byId("more").hidden = !more;
}

/** For how long a key stays. */
function stays({ ttl_ms, lease }) {
  return ttl_ms != null ? `TTL ${span(ttl_ms)}` : lease != null ? `with lease ${lease}` : "";
}

function keyRow(item) {
  const says = make("span", "says quiet", [`version ${item.version}`, stays(item)]
    .filter(Boolean).join(", "));
  const row = make("details", "", make("summary", "", make("span", "name", item.key), says));
  row.addEventListener("toggle", () => {
    row.querySelector(".value")?.remove();
    if (row.open) open(row, item, says);
  });
  return row;
}

const hexOf = (bytes) => Array.from(bytes, (it) => it.toString(16).padStart(2, "0")).join(" ");

/** The bytes that two hexadecimal digits each stand for; null if there is anything else. */
function bytesOf(hex) {
  const digits = hex.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) return null;
  return Uint8Array.from(digits.match(/../g) ?? [], (it) => parseInt(it, 16));
}

/** The text of the bytes; null if they are none that can be typed. */
function textOf(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    // What is typed has no other ends of lines.
    return text.includes("\r") ? null : text;
  } catch {
    return null;
  }
}

/** Reads the value of a key and lets it be changed. */
async function open(row, item, says) {
  const answer = await askAny(item.path);
  if (!row.open || row.querySelector(".value")) return;
  if (!answer.ok) {
    const why = await answer.text();
    if (why.startsWith("wrong type")) return openCollection(row, item, says);
    return row.append(make("p", "value", why));
  }
  const bytes = new Uint8Array(await answer.arrayBuffer());
  const version = answer.headers.get("kv-version"), ttl = answer.headers.get("kv-ttl-ms");
  show(says, [`version ${version}`, `${size(bytes.length)}`, stays({ ttl_ms: ttl })]
    .filter(Boolean).join(", "));
  const condition = { "if-match": answer.headers.get("etag") };
  row.append(editor({ bytes, condition, name: item.key, pathOf: () => item.path, row, says }));
}

/** A word of a preview: text, base64, or the start of a longer one. */
function wordOf(word) {
  if (typeof word === "string") return word;
  if (word.bytes) return `${wordOf(word.start)}… (${size(word.bytes)})`;
  return `hex ${hexOf(Uint8Array.from(atob(word.base64), (it) => it.charCodeAt(0)))}`;
}

/** Shows the type, length and first elements of a Redis collection. It cannot be edited here. */
async function openCollection(row, item, says) {
  const answer = await askAny(`${item.path}?preview&limit=50`);
  const body = await answer.text();
  if (!row.open || row.querySelector(".value")) return;
  if (!answer.ok) return row.append(make("p", "value", body));
  const key = JSON.parse(body);
  show(says, [key.type, `length ${key.length}`, stays(key)].filter(Boolean).join(", "));
  const lines = key.items.map((words) =>
    make("li", "", ...[words].flat().map((word) => make("span", "", wordOf(word)))));
  const rest = key.items.length < key.length
    ? [make("p", "quiet", `The first ${key.items.length} of ${key.length}.`)] : [];
  row.append(make("div", "value", make("ul", "elements", ...lines), ...rest));
}

function button(text, act) {
  const made = make("button", "", text);
  made.type = "button";
  made.addEventListener("click", act);
  return made;
}

/** A field with a value, as text or as hexadecimal numbers, and what can be done with it. */
function editor({ bytes, condition, name, pathOf, row, says }) {
  const field = make("textarea"), told = make("span"), kind = make("select");
  const isLong = bytes.length > MOST;
  told.setAttribute("role", "alert");
  field.setAttribute("aria-label", `value of ${name}`);
  field.spellcheck = false;
  field.readOnly = isLong;
  kind.append(new Option("text"), new Option("hex"));
  kind.setAttribute("aria-label", "shown as");
  const isThere = condition["if-match"];
  const read = () => kind.value === "hex" ? bytesOf(field.value)
    : new TextEncoder().encode(field.value);
  const fill = (value) => {
    const text = kind.value === "text" ? textOf(value) : null;
    kind.value = text === null ? "hex" : "text";
    field.value = text ?? hexOf(value);
  };
  fill(isLong ? bytes.slice(0, 4096) : bytes);
  let shown = kind.value;
  kind.addEventListener("change", () => {
    const wanted = kind.value;
    kind.value = shown;
    const value = read();
    if (value) {
      kind.value = wanted;
      fill(value);
    }
    show(told, !value ? "Invalid hexadecimal."
      : kind.value === wanted ? "" : "This value cannot be shown as text.");
    shown = kind.value;
  });
  const change = async (method, body) => {
    show(told, "");
    const path = pathOf();
    if (!path) return;
    const [node] = byHope();
    try {
      const answer = await send(node, path,
        { patience: 10 * PERIOD, method, body, headers: condition });
      if (answer.status === 401) return needLogin();
      if (!answer.ok) return show(told, await answer.text());
      if (method === "DELETE") return row.remove();
      if (!isThere) return nowThere(row, decodeURIComponent(path.slice("/keys/".length)), path);
      condition = { "if-match": answer.headers.get("etag") };
      show(says, `version ${answer.headers.get("kv-version")}, ${size(body.length)}`);
      show(told, "Saved.");
    } catch {
      show(told, "No response, so the outcome is unknown. Reopen the key to check.");
    }
  };
  const save = button("Save", () => {
    const value = read();
    if (value) change("PUT", value);
    else show(told, "Invalid hexadecimal.");
  });
  save.disabled = isLong;
  if (isLong) show(told, "Value truncated. Use kvcli for large values.");
  const remove = button("Delete", () => {
    if (remove.textContent === "Delete") return show(remove, "Confirm delete");
    change("DELETE");
  });
  remove.addEventListener("blur", () => show(remove, "Delete"));
  return make("div", "value", field,
    make("p", "", save, ...isThere ? [remove] : [], kind, told));
}

/** A new key is there now, and looks like the others. */
function nowThere(row, key, path) {
  const made = keyRow({ key, path, version: 1 });
  row.replaceWith(made);
  made.open = true;
  show(byId("said"), "");
}

/** A key that is not there yet. If somebody else makes it meanwhile, that one stays. */
function newKey() {
  const name = make("input", "name"), says = make("span", "says quiet", "new");
  name.setAttribute("aria-label", "name of the new key");
  name.value = byId("find").elements.prefix.value;
  name.autocapitalize = "none";
  const row = make("div", "new", make("div", "title", name, says));
  const pathOf = () => name.value ? `/keys/${encodeURIComponent(name.value)}` : name.focus();
  row.append(editor({ bytes: new Uint8Array(), condition: { "if-none-match": "*" },
    name: "the new key", pathOf, row, says }));
  byId("list").prepend(row);
  name.focus();
}

byId("find").addEventListener("submit", (event) => {
  event.preventDefault();
  list();
});
byId("more").addEventListener("click", () => list(more));
byId("add").addEventListener("click", newKey);
run();
