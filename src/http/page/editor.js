// --- one open key

/* global PERIOD, askAny, byHope, describe, make, needLogin, number, send, show, size, visible,
   withParameter */
/* exported openKey */

const MOST = 1 << 20;   // the largest value that can be edited, in bytes
const TTL_SLACK = 5000; // how far a TTL may be from the expected one and count as unchanged, in ms

const hexOf = (bytes) => Array.from(bytes, (it) => it.toString(16).padStart(2, "0")).join(" ");

/** Decodes hexadecimal digits; null if they are invalid. */
function bytesOf(hex) {
  const digits = hex.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) return null;
  return Uint8Array.from(digits.match(/../g) ?? [], (it) => parseInt(it, 16));
}

/** Decodes UTF-8; null if a text field would not preserve the bytes. */
function textOf(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    // A text field turns every line break into \n.
    return text.includes("\r") ? null : text;
  } catch {
    return null;
  }
}

/** Reads a string's bytes or a collection's first elements. Throws the reason for a failure. */
async function readKey({ path, version }) {
  const answer = await askAny(path);
  if (answer.ok) {
    const etag = answer.headers.get("etag");
    const bytes = new Uint8Array(await answer.arrayBuffer());
    const [version, ttl_ms, lease] = ["version", "ttl-ms", "lease"]
      .map((name) => answer.headers.get(`kv-${name}`));
    return { type: "string", length: bytes.length, bytes, etag, version, ttl_ms, lease };
  }
  const why = await reasonOf(answer);
  if (!why.startsWith("wrong type")) throw new Error(why);
  const preview = await askAny(withParameter(path, "preview&limit=50"));
  if (!preview.ok) throw new Error(await reasonOf(preview));
  const key = await preview.json();
  return { ...key, version, etag: `"${key.revision}"` };
}

const reasonOf = async (answer) => answer.status === 431
  ? "This name is too long for HTTP. Use kvcli." : answer.text();

const timeLeft = ({ ttl_ms, readAt }) =>
  ttl_ms == null ? null : Math.max(0, ttl_ms - (Date.now() - readAt));

/** Shows a key's content and its TTL below its row. */
async function openKey(row, item, says) {
  const box = make("div", "value");
  row.append(box);
  const key = { name: item.key, path: item.path };
  key.update = (facts) => {
    Object.assign(key, facts);
    show(says, describe({ ...key, ttl_ms: timeLeft(key) }));
  };
  try {
    key.update({ ...await readKey(item), readAt: Date.now() });
  } catch (error) {
    return box.append(message(error.message));
  }
  const told = message();
  const save = async (body) => {
    const answer = await change(key.path, { method: "PUT", body, headers: unchanged(key) }, told);
    if (!answer?.ok) return;
    const { headers } = answer;
    key.update({ etag: headers.get("etag"), version: headers.get("kv-version"),
      length: body.length });
    tell(told, "Saved.", true);
  };
  const remove = button("Delete", async () => {
    if (remove.textContent === "Delete") return show(remove, "Confirm delete");
    const answer = await change(key.path, { method: "DELETE", headers: unchanged(key) }, told);
    if (answer?.ok) row.remove();
  });
  remove.addEventListener("blur", () => show(remove, "Delete"));
  const content = key.bytes ? valueEditor(key, { save, buttons: [remove], told })
    : [...elements(key), make("p", "", remove, told)];
  box.append(...content, ttlEditor(key));
}

const unchanged = (key) => ({ "if-match": key.etag });

function message(text = "") {
  const made = make("span", "", text);
  made.setAttribute("role", "alert");
  return made;
}

function tell(element, text, isGood) {
  element.className = isGood ? "good" : "";
  show(element, text);
}

/** Sends a write once, and shows a failure in `told`. Resolves to the response, if any. */
async function change(path, options, told) {
  tell(told, "");
  try {
    const answer = await send(byHope()[0], path, { patience: 10 * PERIOD, ...options });
    if (answer.status === 401) needLogin();
    if (!answer.ok) tell(told, await reasonOf(answer));
    return answer;
  } catch {
    tell(told, "No response, so the outcome is unknown. Reopen the key to check.");
  }
}

/** A word of a preview: text, base64, or the start of a longer one. */
function wordOf(word) {
  if (typeof word === "string") return visible(word, /(?![\n\t])[\p{Cc}\p{Bidi_Control}]/gu);
  if (word.bytes) return `${wordOf(word.start)}… (${size(word.bytes)})`;
  return `hex ${hexOf(Uint8Array.from(atob(word.base64), (it) => it.charCodeAt(0)))}`;
}

/** The first elements of a Redis collection. They cannot be edited here. */
function elements({ items, length }) {
  const lines = items.map((words) =>
    make("li", "", ...[words].flat().map((word) => make("span", "", wordOf(word)))));
  const rest = items.length < length
    ? [make("p", "quiet", `The first ${items.length} of ${number(length)}.`)] : [];
  return [make("ul", "elements", ...lines), ...rest];
}

function button(text, act) {
  const made = make("button", "", text);
  made.type = "button";
  made.addEventListener("click", act);
  return made;
}

/** A value as text or in hexadecimal, with a button that passes its bytes to `save`. */
function valueEditor({ name, bytes }, { save, buttons, told }) {
  const field = make("textarea"), kind = make("select");
  const isLong = bytes.length > MOST;
  field.setAttribute("aria-label", `value of ${name}`);
  field.spellcheck = false;
  field.readOnly = isLong;
  kind.append(new Option("text"), new Option("hex"));
  kind.setAttribute("aria-label", "shown as");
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
    tell(told, !value ? "Invalid hexadecimal."
      : kind.value === wanted ? "" : "This value cannot be shown as text.");
    shown = kind.value;
  });
  const saving = button("Save", () => {
    const value = read();
    if (value) save(value);
    else tell(told, "Invalid hexadecimal.");
  });
  saving.disabled = isLong;
  if (isLong) tell(told, "Value truncated. Use kvcli for large values.");
  return [field, make("p", "", saving, ...buttons, kind, told)];
}

/** Sets or removes a TTL, if the key's content and TTL are still those on the page. */
function ttlEditor(key) {
  // A TTL would detach the key, so a lock would outlive its holder.
  if (key.lease != null) return make("p", "quiet", `This key expires with lease ${key.lease}.`);
  const field = make("input"), told = message();
  Object.assign(field, { placeholder: "90s, 1h30m, 7d", required: true, autocapitalize: "none" });
  const reread = () => askAny(withParameter(key.path, "preview&limit=0"));
  let wanted;
  const apply = async (ttl, isForced) => {
    wanted = ttl;
    // No condition of a PATCH notices a lease that was attached after the key was opened.
    const before = await reread();
    const lease = before.ok ? (await before.json()).lease : null;
    if (lease != null) return tell(told, `This key now expires with lease ${lease}.`);
    const left = timeLeft(key);
    const expected = left == null ? "none" : `${Math.max(0, left - TTL_SLACK)}-${left + TTL_SLACK}`;
    const query = `ttl=${encodeURIComponent(ttl)}${isForced ? "" : `&if_ttl_ms=${expected}`}`;
    const answer = await change(withParameter(key.path, query),
      { method: "PATCH", headers: isForced ? {} : unchanged(key) }, told);
    // A busy counter changes faster than anybody can reopen it.
    force.hidden = answer?.status !== 412;
    if (!force.hidden) tell(told, "The key or its TTL has changed since you opened it.");
    if (!answer?.ok) return;
    // The ETag stays that of the content on the page, so that Save overwrites no newer value.
    const now = await reread();
    if (now.ok) key.update({ ttl_ms: (await now.json()).ttl_ms, readAt: Date.now() });
    remove.hidden = ttl === "none";
    field.value = "";
    tell(told, ttl === "none" ? "TTL removed." : "TTL set.", true);
  };
  const remove = button("Remove TTL", () => apply("none"));
  const force = button("Apply anyway", () => apply(wanted, true));
  remove.hidden = key.ttl_ms == null;
  force.hidden = true;
  field.addEventListener("input", () => { force.hidden = true; });
  const editor = make("form", "ttl",
    make("label", "", "TTL ", field), make("button", "", "Set TTL"), remove, told, force);
  editor.addEventListener("submit", (event) => {
    event.preventDefault();
    // The list writes "1 h 30 min". A space between two digits stays an error.
    apply(field.value.trim().replace(/ (?=[a-z])|(?<=[a-z]) /g, ""));
  });
  return editor;
}
