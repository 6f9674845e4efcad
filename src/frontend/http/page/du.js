// --- what fills the memory

/* global NAME, PERIOD, askAny, button, byId, clock, encode, locate, make, message, namedTable,
   needLogin, note, number, openedRow, reasonOf, show, size, span, visible */

const DU_PATIENCE = 120 * PERIOD; // the node answers when it has visited every key

/** A name of the report, which is text or `{ base64 }`, as text and in percent-encoding. */
function duName(name) {
  const cut = (text) => text.length <= NAME ? text
    : `${text.slice(0, NAME / 2)}…${text.slice(-NAME / 2)}`;
  if (typeof name === "string") return { text: cut(visible(name)), encoded: encode(name) };
  const bytes = [...atob(name.base64)].map((char) => char.charCodeAt(0));
  const hex = (byte) => byte.toString(16).padStart(2, "0");
  const shown = (byte) => byte < 32 || byte > 126 ? `\\x${hex(byte)}` : String.fromCharCode(byte);
  const encoded = bytes.map((byte) => `%${hex(byte)}`).join("");
  return { text: cut(bytes.map(shown).join("")), encoded };
}

/** Shows the last of the `steps` that lead from all databases to a prefix of one. */
async function measure(steps = []) {
  const crumb = ({ text, db }, index) =>
    button(index ? text : `database ${db}: ${text}`, () => measure(steps.slice(0, index + 1)));
  const trail = make("p", "trail", button("All databases", measure), ...steps.map(crumb));
  const told = note("measuring…"), last = steps.at(-1);
  byId("du-report").replaceChildren(...last ? [trail] : [], told);

  const path = last ? `/du?db=${last.db}&prefix=${last.encoded}` : "/du";
  const answer = await askAny(path, DU_PATIENCE);
  const body = await (answer.ok ? answer.json() : reasonOf(answer));
  // A later click or a logout has replaced this report.
  if (!told.isConnected) return;
  if (answer.status === 401) return needLogin();
  if (!answer.ok) return told.replaceChildren(message(body));
  if (body.keys) told.after(groupTable(body, steps), largestKeyTable(body));
  const age = make("b", "age", `Measured at ${clock()}`);
  age.since = Date.now();
  told.replaceChildren(age, ": ", [
    `${size(body.bytes)} in ${number(body.keys)} ${body.keys === 1 ? "key" : "keys"}` +
      `${body.partial ? " that you may read" : ""}.`,
    body.used_bytes == null ? "" : `The quota counts ${size(body.used_bytes)} for all keys, ` +
      "leases, functions and eviction records. The history, the log and clients take more.",
  ].join(" "));
}

function groupTable({ groups, rest, bytes: total }, steps) {
  const share = (part, whole) => part == null ? "–" : `${Math.floor(100 * part / whole)}%`;
  const row = (name, { db = "", keys, keys_without_ttl: lasting, bytes }) =>
    [name, db, number(keys), share(lasting, keys), size(bytes), share(bytes, total)];
  const rows = groups.map((group) => {
    if (group.prefix == null) return row(make("i", "", "keys without a further / or :"), group);
    const step = { ...duName(group.prefix), db: group.db };
    return row(button(step.text, () => measure([...steps, step])), group);
  });
  if (rest.groups) rows.push(row(make("i", "", `${number(rest.groups)} more`), rest));
  return namedTable(["Prefix", "Database", "Keys", "No TTL", "Memory", "Share"], rows);
}

/** Opens a key at the top of the key browser. Of a truncated name, only the start is known. */
function keyLink({ key, truncated, db }) {
  const { text, encoded } = duName(key);
  return truncated ? `${text}…` : button(text, () => {
    const row = openedRow(locate(typeof key === "string" ? key : text, encoded, db));
    byId("list").prepend(row);
    byId("keys").scrollIntoView();
    row.firstElementChild.focus();
  });
}

const largestKeyTable = (report) => namedTable(
  ["Largest keys", "Database", "Type", "Length", "Memory"],
  report.largest_keys.map((key) =>
    [keyLink(key), key.db, key.type, number(key.length), size(key.bytes)]));

byId("measure").addEventListener("click", () => measure());
setInterval(() => {
  const age = byId("du-report").querySelector(".age"), ms = Date.now() - age?.since;
  if (ms >= 60 * PERIOD) show(age, `Measured ${span(ms)} ago`);
}, PERIOD);
