// The page shows nothing old as current, says what it has done, and changes no byte unasked.
"use strict";
const { equal } = require("node:assert/strict");
const { setTimeout: pause } = require("node:timers/promises");
const {
  assert, click, find, key, logIn, navigate, pictures, press, read, redis, row, says, select, tell,
  toggle, type, until,
} = require("./chromium.js");

const DB = 10;
const FIELD = "#list textarea";
const url = process.argv[2];

/** Runs a command in the otherwise empty database, and opens the key `k`. */
async function open(command) {
  await redis(DB, "FLUSHDB");
  await redis(DB, command);
  await select(DB);
  await toggle("k");
  await until("k does not open", says("#list .value:not([aria-busy])", "as of"));
}

const repeat = (count, call) => `EVAL "for n = 1, ${count} do redis.call(${call}) end" 1 k`;

const hideTab = (value) =>
  read(`void Object.defineProperty(document, "hidden", { value: ${value}, configurable: true })`);

async function countInMenu() {
  const label = `${find("#find select")}.options[${DB}].text`;
  await open("MSET k v other v");
  await read(`${find("#find select")}.focus()`);
  await until("the focused menu has no count", `${label} === "${DB} (2 keys)"`);
  await redis(DB, "FLUSHDB");
  await until("the focused menu keeps an old count", `${label} === "${DB}"`);
  await assert("the list does not tell its age", says("#listed", "listed at"));
}

async function expiryAfterSave() {
  await open("SET k a");
  for (const [change, hasTtl] of [["EXPIRE k 9000", true], ["PERSIST k", false]]) {
    await redis(DB, change);
    await type(FIELD, change);
    await press("Save");
    await until("the value is not saved", says("#list", "Saved."));
    await assert(`the row is wrong after ${change}`, `${says("#list .says", "TTL")} === ${hasTtl}`);
  }
}

/** Pastes by way of the clipboard. */
async function paste(text) {
  await read(`addEventListener("copy", (event) => {
    event.clipboardData.setData("text/plain", ${JSON.stringify(text)});
    event.preventDefault();
  }, { once: true })`);
  for (const command of ["copy", "paste"]) {
    await tell("Input.dispatchKeyEvent", { type: "keyDown", commands: [command] });
  }
}

async function expectSaved(value) {
  await press("Save");
  await until("the value is not saved", says("#list", "Saved."));
  const stored = await (await fetch(`${url}keys/k?db=${DB}`)).text();
  equal(JSON.stringify(stored), JSON.stringify(value));
}

/** Each text is pasted into each value, after the first character. */
async function lineBreaks() {
  const openAt1 = async (value) => {
    await open(`SET k ${JSON.stringify(value)}`);
    await read(`${find(FIELD)}.focus(), ${find(FIELD)}.setSelectionRange(1, 1)`);
  };
  for (const value of ["ab", "ab\nc", "ab\r\nc"]) {
    for (const text of ["é", "x\ny", "x\r\ny\r\n", "x\ry", "x\r\ny\n"]) {
      await openAt1(value);
      await paste(text);
      await expectSaved(`a${text}${value.slice(1)}`);
    }
  }
  for (const [name, lineBreak] of [["LF", "\n"], ["CRLF", "\r\n"]]) {
    await openAt1("ab\nc");
    await paste("x\r\ny");
    await press(`Convert to ${name}`);
    await expectSaved(["ax", "yb", "c"].join(lineBreak));
  }
  await open("SET k a");
  await type(FIELD, "x\r\ny");
  await expectSaved("x\r\ny");
}

/** Saving the shown start of a longer value would cut the value. */
async function largestValue() {
  for (const [length, isCut] of [[2 ** 20, false], [2 ** 20 + 1, true]]) {
    await open(`EVAL "return redis.call('SET', KEYS[1], string.rep('v', ${length}))" 1 k`);
    await assert(`a value of ${length} bytes has the wrong field`,
      `${find(FIELD)}.readOnly === ${isCut} && ${says("#list", "truncated")} === ${isCut} &&
      ${find(FIELD)}.value.length === ${isCut ? 4096 : length}`);
    await assert(`a value of ${length} bytes has the wrong Save button`,
      `${find("#list .value button")}.disabled === ${isCut}`);
  }
}

async function hexadecimal() {
  for (const text of ["616", "6g", "0x61"]) {
    await open('SET k "\\xff"');
    await type(FIELD, text);
    await press("Save");
    await until(`${text} is taken for bytes`, says("#list", "Invalid hexadecimal."));
  }
  await type(FIELD, "4A4b\n 4c");
  await expectSaved("JKL");
}

async function collections() {
  for (const count of [45, 50, 55]) {
    await open(repeat(count, "'XADD', KEYS[1], n, 'f', 'v'"));
    await assert(`the newest of ${count} entries is not first`, says("#list li", `${count}-0`));
  }
  const shows = (count) => until(`it does not show ${count} elements`,
    `document.querySelectorAll("#list li").length === ${count}`);
  await open(repeat(60, "'HSET', KEYS[1], n, 'v'"));
  await shows(50);
  await press("More elements");
  await shows(60);
  await assert("it offers more than all", `!${says("#list", "elements")}`);
  await open(repeat(50, "'HSET', KEYS[1], n, 'v'"));
  await assert("it offers more than one full page", `!${says("#list", "elements")}`);
  for (const length of [1000, 1001]) {
    await open(repeat(length, "'HSET', KEYS[1], n, 'v'"));
    for (const count of [200, 800, 1000]) {
      await press("More elements");
      await shows(count);
    }
    await assert(`it gives the wrong advice for ${length} elements`,
      `${says("#list", "kvcli export")} === ${length > 1000}`);
  }
}

async function focusAfterMore() {
  await open(repeat(45, "'SET', n == 1 and 'k' or 'k' .. 100 + n, 'v'"));
  for (const name of ["k121", "k141"]) {
    await read(`${find("#list > .below button")}.focus()`);
    await key("Enter", 13);
    await until(`${name} does not get the focus`,
      `document.activeElement === ${row(name)}?.firstElementChild`);
  }
}

async function wordsOfSuccess() {
  await click("#add");
  await type("#list .new input", "made");
  await press("Save");
  await until("it does not say that the key is created", says("#list", "Created."));
  await press("Delete");
  await press("Confirm delete");
  await until("it does not say that the key is deleted", says("#list", "Key deleted."));
}

/** A hidden tab asks no node, so its title and its curves must not claim to know that time. */
async function hiddenTab() {
  const gaps = "curves.rate.filter((point) => !point.length).length", before = await read(gaps);
  await hideTab(true);
  await until("the title keeps the leader", "!document.title.includes('leads')");
  await pause(3000);
  await hideTab(false);
  await until("the curves have no gap", `${gaps} >= ${before} + 2`);
  await assert("the load has no time", `/\\d:\\d\\d/.test(${find("#load-time")}.innerText)`);
}

exports.checkCurrent = async () => {
  await navigate(url);
  await until("it lists no keys", `!!${find("#list details")}`);
  await countInMenu();
  await expiryAfterSave();
  await lineBreaks();
  await largestValue();
  await hexadecimal();
  await collections();
  await focusAfterMore();
  await wordsOfSuccess();
  await hiddenTab();
};

/** Opens the row of each node. */
exports.openNodes = async () => {
  await read(`document.querySelectorAll("#nodes details").forEach((row) => { row.open = true; })`);
  await until("live figures are missing, or marked as old",
    `${says("#nodes", "uptime")} && !${says("#nodes", "old figures")}`);
};

exports.expectOldNodes = (count) => until(`the figures of ${count} nodes are not marked as old`,
  `${find("#nodes")}.innerText.split("old figures").length === ${count + 1}`);

/** For a cluster without a quorum, whose page lists `a-key`. Logs out, and ends the outage. */
exports.checkWithoutQuorum = async () => {
  await until("it does not say that reads fail", says("#verdict", "reads fail"));
  await until("the load view does not name the cause", says("#load", "has no leader"));
  await toggle("a-key");
  await until("opening a key shows nothing", says("#list .value", "Loading…"));
  await until("the failed read shows nothing",
    `${find("#list .value:not([aria-busy]) [role=alert]:not(.quiet)")}?.innerText`);
  await click("#user button");
  console.log("majority");
  for (let tries = 0; !(await fetch(`${url}readyz`)).ok; tries++) {
    if (tries === 300) throw new Error("the outage does not end");
    await pause(100);
  }
  await until("the advice outlasts the logout",
    `${find("#verdict")}.hidden && ${find("#login")}.checkVisibility()`);
};

const answers = (node) => fetch(`${node}livez`).then(() => true, () => false);

async function untilStopped(node) {
  for (let tries = 0; await answers(node); tries++) {
    if (tries === 600) throw new Error(`${node} does not stop`);
    await pause(100);
  }
}

async function expectRemoval() {
  await until("it does not report the removal", `${says("#lost", "was removed")} &&
    ${says("#state", "open it at another node")} && ${says("#nodes", "unknown")}`);
}

/** Removes the node that serves the page: first unseen by the page, then another in its sight. */
exports.checkRemovals = async (follower) => {
  await until("it does not show all nodes", says("#state", "all 3 nodes up"));
  await hideTab(true);
  await until("the page goes on asking", "document.body.classList.contains('stale')");
  console.log("remove and stop");
  await untilStopped(url);
  await hideTab(false);
  await expectRemoval();
  await assert("it calls running nodes unreachable",
    `${find("#nodes")}.innerText.split("unreachable").length === 2`);
  await pictures("removed");

  await navigate(follower);
  await logIn("root", "root's");
  await until("it does not show both nodes", says("#state", "all 2 nodes up"));
  console.log("remove the other");
  await until("it does not report the removal", says("#lost", "was removed"));
  console.log("stop the other");
  await untilStopped(follower);
  await expectRemoval();
  await assert("it calls a running node unreachable", `!${says("#nodes", "unreachable")}`);
};
