// --- a value as text, as bytes or as elements

/* global button, make, message, number, size, tell, visible */
/* exported areEqual, contentOf, valueEditor */

const MOST = 1 << 20; // the largest value that can be edited, in bytes
const START = 4096;   // how many bytes of a larger one are shown
const CRLF = "text, CRLF";
const KINDS = ["text", CRLF, "hex"];

const hexOf = (bytes) => Array.from(bytes, (it) => it.toString(16).padStart(2, "0")).join(" ");

const areEqual = (a, b) =>
  Boolean(a && b) && a.length === b.length && a.every((byte, place) => byte === b[place]);

/** The bytes that the text of a field stands for; null for invalid hexadecimal. */
function bytesOf(text, kind) {
  if (kind !== "hex") {
    return new TextEncoder().encode(kind === CRLF ? text.replaceAll("\n", "\r\n") : text);
  }
  const digits = text.replace(/\s/g, "");
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) return null;
  return Uint8Array.from(digits.match(/../g) ?? [], (it) => parseInt(it, 16));
}

/** The text for a field; null if a field of this kind would not preserve the bytes. */
function textOf(bytes, kind) {
  if (kind === "hex") return hexOf(bytes);
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
    // A text field turns every line break into \n, so all of them must be alike.
    const otherBreak = kind === CRLF ? /\r(?!\n)|(?<!\r)\n/ : /\r/;
    return otherBreak.test(text) ? null : text.replaceAll("\r\n", "\n");
  } catch {
    return null;
  }
}

const kindOf = (bytes) => KINDS.find((kind) => kind === "hex" || textOf(bytes, kind) !== null);

/** A field for a value, a menu for how it is shown, and the place for messages about it. */
function valueEditor(name) {
  const field = make("textarea"), menu = make("select"), told = message();
  field.spellcheck = false;
  menu.append(...KINDS.map((it) => new Option(it)));
  menu.setAttribute("aria-label", "shown as");
  let kind = "text", stored = new Uint8Array(), storedText = "";
  const value = {
    field, kind: menu, told, isTruncated: false,
    setName: (text) => field.setAttribute("aria-label", `value of ${text}`),
    isChanged: () => field.value !== storedText,
    holds: (bytes) => areEqual(bytesOf(field.value, kind), bytes),
    /** The bytes in the field; null, with a message, if they are invalid. */
    read() {
      const bytes = bytesOf(field.value, kind);
      if (!bytes) tell(told, "Invalid hexadecimal.");
      return bytes;
    },
    /** Records what the key holds, if it is a string. The field keeps its text. */
    setStored(bytes) {
      stored = bytes;
      storedText = bytes && bytes.length <= MOST ? textOf(bytes, kind) : null;
      if (value.holds(bytes)) storedText = field.value;
    },
    /** Replaces the field's text by what the key holds. */
    reset(bytes = new Uint8Array()) {
      value.isTruncated = bytes.length > MOST;
      stored = value.isTruncated ? bytes.slice(0, START) : bytes;
      menu.value = kind = kindOf(stored);
      field.value = storedText = textOf(stored, kind);
    },
  };
  menu.addEventListener("change", () => {
    const bytes = value.read(), text = bytes && textOf(bytes, menu.value);
    if (bytes) tell(told, text === null ? `This value cannot be shown as ${menu.value}.` : "");
    if (text !== null) {
      kind = menu.value;
      field.value = text;
      value.setStored(stored);
    }
    menu.value = kind;
  });
  /** Replaces the field's text as an edit does. */
  const edit = (bytes) => {
    menu.value = kind = kindOf(bytes);
    field.value = textOf(bytes, kind);
    value.setStored(stored);
    field.dispatchEvent(new Event("input", { bubbles: true }));
  };
  /** Inserts text whose line breaks the field would change, and shows the value in another kind. */
  const insertExactly = (event, text) => {
    if (field.readOnly || kind === "hex" || textOf(bytesOf(text, "text"), kind) !== null) return;
    event.preventDefault();
    const part = (...range) => new TextDecoder("utf-8", { ignoreBOM: true })
      .decode(bytesOf(field.value.slice(...range), kind));
    const head = part(0, field.selectionStart) + text, whole = head + part(field.selectionEnd);
    edit(bytesOf(whole, "text"));
    const caret = kind === "hex" ? field.value.length : head.replaceAll("\r\n", "\n").length;
    field.setSelectionRange(caret, caret);
    if (kind !== "hex") return;
    const convert = (name, to) =>
      button(`Convert to ${name}`, () => edit(bytesOf(whole.replace(/\r\n?/g, "\n"), to)));
    tell(told, "The line breaks are mixed, so the value is shown as bytes. ", "quiet");
    told.append(convert("LF", "text"), " ", convert("CRLF", CRLF));
  };
  field.addEventListener("paste", (event) =>
    insertExactly(event, event.clipboardData.getData("text/plain")));
  // Text from an input method. A typed line break takes the kind of the others.
  field.addEventListener("beforeinput", (event) => {
    if (event.data?.includes("\r")) insertExactly(event, event.data);
  });
  field.addEventListener("drop", (event) => {
    const bytes = bytesOf(event.dataTransfer.getData("text/plain"), "text");
    if (kind === "hex" || textOf(bytes, kind) !== null) return;
    event.preventDefault();
    tell(told, "Dropping this text would change its line breaks. Paste it instead.");
  });
  value.setName(name);
  return value;
}

/** A word of a preview: text, base64, or the start of a longer one. */
function wordOf(word) {
  if (typeof word === "string") return visible(word, /(?![\n\t]|\r\n)[\p{Cc}\p{Bidi_Control}]/gu);
  if (word.bytes) return `${wordOf(word.start)}… (${size(word.bytes)})`;
  return `hex ${hexOf(Uint8Array.from(atob(word.base64), (it) => it.charCodeAt(0)))}`;
}

/** The start of a string, as a word of a preview. */
function startOf(bytes) {
  const start = bytes.slice(0, 16 * START), isCut = start.length < bytes.length;
  let word;
  try {
    // As a stream, the text may end within a character.
    word = new TextDecoder("utf-8", { fatal: true }).decode(start, { stream: isCut });
  } catch {
    word = `hex ${hexOf(start)}`;
  }
  return isCut ? { start: word, bytes: bytes.length } : word;
}

/** A string, or some elements of a Redis collection, for reading only. */
function contentOf({ bytes, items = [startOf(bytes)], length, type, isNewest }) {
  const lines = items.map((words) =>
    make("li", "", ...[words].flat().map((word) => make("span", "", wordOf(word)))));
  const which = isNewest ? "newest" : type === "stream" ? "oldest" : "first";
  const part = `The ${which} ${number(items.length)} of ${number(length)}.`;
  const rest = !bytes && items.length < length ? [make("p", "quiet", part)] : [];
  return [make("ul", "elements", ...lines), ...rest];
}
