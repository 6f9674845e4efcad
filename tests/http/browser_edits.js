// Edits keys through a reverse proxy, which can delay the response to a write.
"use strict";
const { createServer, request } = require("node:http");
const { posix } = require("node:path");
const {
  assert, click, dialogs, doubleClick, find, navigate, pictures, press, read, redis, reload, row,
  says, select, toggle, type, until,
} = require("./chromium.js");

const DB = 6;
const FIELD = "#list textarea";

/** The requests that the proxy has refused, and the number of writes that it has passed on. */
const refused = [];
let writes = 0, gate = null;

/** Holds back the responses to writes until the returned function is called. */
function delayWrites() {
  let open;
  gate = new Promise((resolve) => { open = resolve; });
  return open;
}

/**
 * Serves a node under /kv/ as nginx's `proxy_pass` does: it replaces Host, and normalizes the path.
 * It also needs a cookie, as a single sign-on does, and weakens ETags, as compression does.
 */
async function startProxy(node) {
  const { host } = new URL(node);
  const proxy = createServer((asked, reply) => {
    const { pathname, search } = new URL(asked.url, node);
    const path = posix.normalize(decodeURIComponent(pathname));
    if (!path.startsWith("/kv/") || path !== "/kv/" && !asked.headers.cookie) {
      refused.push(asked.url);
      return reply.writeHead(404).end();
    }
    const { method } = asked, headers = { ...asked.headers, host };
    if (method !== "GET") writes++;
    const options = { method, headers, path: encodeURI(path.slice(3)) + search, agent: false };
    const passed = request(node, options, async (answer) => {
      if (method !== "GET") await gate;
      if (answer.headers.etag) answer.headers.etag = `W/${answer.headers.etag}`;
      answer.pipe(reply.writeHead(answer.statusCode, { ...answer.headers, "set-cookie": "id=1" }));
    });
    asked.pipe(passed.on("error", () => reply.destroy()));
  });
  await new Promise((resolve) => proxy.unref().listen(0, "127.0.0.1", resolve));
  return `http://kv.example.test:${proxy.address().port}/kv/`;
}

const holds = (text) => `${find(FIELD)}?.value === ${JSON.stringify(text)}`;

/** Runs a command in the otherwise empty database, and opens the key that it has written. */
async function open(name, command) {
  await redis(DB, "FLUSHDB");
  await redis(DB, command);
  await select(DB);
  await toggle(name);
  await until(`${name} does not open`, `!!${find("#list .value:not([aria-busy]) p")}`);
}

async function expectStored(name, value) {
  const stored = await redis(DB, `GET ${name}`);
  const expected = value === null ? "$-1" : `$${value.length}\r\n${value}`;
  if (stored !== expected) throw new Error(`${name} holds ${JSON.stringify(stored)}`);
}

async function save(text) {
  await type(FIELD, text);
  await press("Save");
  await until(`${text} is not saved`, says("#list", "Saved."));
}

async function doubleClicks() {
  await open("k", "SET k a");
  const before = writes;
  await doubleClick("Delete");
  await until("it does not ask before it deletes", says("#list", "Delete this key?"));
  await pictures("delete");
  await press("Keep");
  await type(FIELD, "b");
  const respond = delayWrites();
  await doubleClick("Save");
  await click("#list .value button");
  respond();
  await until("a double click does not save", says("#list", "Saved."));
  if (writes !== before + 1) throw new Error(`the clicks have sent ${writes - before} writes`);
  await expectStored("k", "b");
}

async function claimsOfSuccess() {
  const noClaim = (what) => assert(`it claims to have saved ${what}`, `!${says("#list", "Saved")}`);
  await open("k", "SET k a");
  await save("b");
  await type(FIELD, "c");
  await noClaim("what was typed later");
  const respond = delayWrites();
  await press("Save");
  await type(FIELD, "d");
  respond();
  await until("it does not mention the unsaved text", says("#list", "after Save is unsaved"));
  await noClaim("what was typed during the request");
  await type(".ttl input", "1h");
  await press("Save");
  await until("it does not mention the TTL", says("#list", "but not the TTL"));
  await noClaim("the TTL");
  await press("Discard changes");
}

async function conflicts() {
  const expectBoth = (newer) => until(`"${newer}" is not beside the draft`,
    `${says("#list .newer", newer)} && ${holds("mine")}`);
  await open("k", "SET k a");
  await type(FIELD, "mine");
  await redis(DB, "SET k <b>theirs</b>");
  await press("Save");
  await expectBoth("<b>theirs</b>");
  await pictures("conflict");
  await redis(DB, "SET k newest");
  await press("Overwrite");
  await expectBoth("newest");
  await expectStored("k", "newest");
  await toggle("k");
  await until("it does not mention a closed draft", says("#drafts", "k (database 6)"));
  await redis(DB, "SET k meanwhile");
  await toggle("k");
  await expectBoth("meanwhile");
  await redis(DB, "DEL k");
  await select(7);
  await press("k (database 6)");
  await expectBoth("deleted");
  await pictures("deleted");
  await press("Create again, without a TTL");
  await until("the draft is not saved", says("#list", "Saved."));
  await expectStored("k", "mine");
}

async function newKeyDrafts() {
  await open("k", "SET k a");
  await click("#add");
  await type("#list .new input", "fresh");
  await type(FIELD, "first");
  await select(7);
  await pictures("drafts");
  await press("new key fresh");
  const respond = delayWrites();
  await press("Save");
  await type(FIELD, "second");
  respond();
  await until("it loses what was typed during the request",
    `${row("fresh")}?.querySelector("textarea")?.value === "second"`);
  await expectStored("fresh", "first");
  dialogs.length = 0;
  await reload();
  if (dialogs.join() !== "beforeunload") throw new Error("a reload loses a draft silently");
  await until("it lists no keys", `!!${find("#list details")}`);
}

async function contents() {
  await open("k", "SET k a EX 8");
  await until("the TTL does not count down", `/TTL [1-3] s/.test(${row("k")}.innerText)`);
  await until("the TTL does not end", says("#list", "TTL elapsed"));

  await open("k", 'SET k "a\\r\\nb"');
  await assert("text with CRLF is not shown as text", holds("a\nb"));
  await save("a\nb\nc");
  await expectStored("k", "a\r\nb\r\nc");
  await open("k", 'SET k "a\\r\\n\\n"');
  await assert("mixed line breaks are not shown as bytes", holds("61 0d 0a 0a"));

  await open("s", `EVAL "for id = 1, 60 do redis.call('XADD', KEYS[1], id, 'f', 'v') end" 1 s`);
  await assert("a stream lacks its newest entries",
    `${says("#list li", "60-0")} && ${says("#list", "The newest 50 of 60.")}`);

  await read(`${find("#find [name=fold]")}.checked = false`);
  await open("a//b", "MSET a//b double a/b single");
  await assert("the proxy leads to another key", holds("double"));
}

exports.checkEdits = async (node) => {
  await navigate(await startProxy(node));
  await until("it does not work under a path",
    `${says("#state", "all 3 nodes up")} && !!${find("#list details")}`);
  await doubleClicks();
  await claimsOfSuccess();
  await conflicts();
  await newKeyDrafts();
  await contents();
  if (refused.length) throw new Error(`the proxy has refused ${refused}`);
};
