// Drives a headless Chromium for the checks of the web page. They take a node's URL and a folder
// for pictures as their first arguments.
"use strict";
const { spawn } = require("node:child_process");
const { writeFileSync } = require("node:fs");
const { connect } = require("node:net");

const [url, folder] = process.argv.slice(2);
const PATIENCE = 30000;

const browser = spawn("chromium", [
  "--headless=new", "--no-sandbox", "--remote-debugging-pipe", "--hide-scrollbars",
  "--host-resolver-rules=MAP kv.example.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
  "--no-proxy-server", "--disable-gpu", `--user-data-dir=${process.env.HOME}/profile`,
  "about:blank",
], { stdio: ["ignore", "ignore", "ignore", "pipe", "pipe"] });
const [, , , to, from] = browser.stdio;

// The messages of the browser end in a zero byte. Each answer has the number of its question.
const waiting = new Map(), problems = [];
/** The kinds of the dialogs that the page has opened. Each is accepted. */
const dialogs = [];
let input = "", last = 0, session, offered;
from.on("data", (bytes) => {
  input += bytes;
  const messages = input.split("\0");
  input = messages.pop();
  for (const message of messages.map((text) => JSON.parse(text))) {
    if (message.method === "Runtime.exceptionThrown") {
      problems.push(message.params.exceptionDetails.exception?.description);
    }
    if (message.method === "Fetch.authRequired") {
      if (!offered) problems.push("the browser asks for a login in a window of its own");
      tell("Fetch.continueWithAuth", { requestId: message.params.requestId,
        authChallengeResponse: offered ?? { response: "CancelAuth" } });
    }
    if (message.method === "Page.javascriptDialogOpening") {
      dialogs.push(message.params.type);
      tell("Page.handleJavaScriptDialog", { accept: true });
    }
    if (message.method === "Fetch.requestPaused") {
      // A navigation may have cancelled the request.
      tell("Fetch.continueRequest", { requestId: message.params.requestId }).catch(() => {});
    }
    waiting.get(message.id)?.(message);
    waiting.delete(message.id);
  }
});

async function tell(method, params = {}) {
  const id = ++last;
  to.write(`${JSON.stringify({ id, method, params, sessionId: session })}\0`);
  const answer = await new Promise((resolve) => waiting.set(id, resolve));
  if (answer.error) throw new Error(`${method}: ${answer.error.message}`);
  return answer.result;
}

async function read(expression) {
  const how = { expression, returnByValue: true, awaitPromise: true };
  return (await tell("Runtime.evaluate", how)).result.value;
}

async function assert(what, expression) {
  if (await read(expression)) return;
  throw new Error(`${what}; the page says: ${await read("document.body.innerText")}`);
}

async function until(what, expression) {
  const deadline = Date.now() + PATIENCE;
  // A navigation cancels the evaluation that is in flight.
  const unlessNavigated = (error) => { if (!error.message.includes("navigated")) throw error; };
  while (!(await read(expression).catch(unlessNavigated))) {
    if (Date.now() > deadline) return assert(what, expression);
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
}

/** Takes a picture of the page, or of one part of it. */
async function picture(name, { width, height, scheme, of }) {
  const features = [{ name: "prefers-color-scheme", value: scheme }];
  await tell("Emulation.setEmulatedMedia", { features });
  const mobile = width < 600;
  await tell("Emulation.setDeviceMetricsOverride", { width, height, deviceScaleFactor: 1, mobile });
  const clip = of && await read(`(({ x, y, width, height }) =>
    ({ x, y: y + scrollY, width, height, scale: 1 }))(${find(of)}.getBoundingClientRect())`);
  const how = { captureBeyondViewport: false, clip };
  const { data } = await tell("Page.captureScreenshot", how);
  writeFileSync(`${folder}/${name}.png`, Buffer.from(data, "base64"));
  const overflow = await read("document.documentElement.scrollWidth") - width;
  if (overflow > 0) throw new Error(`${name}: the page is ${overflow} pixels too wide`);
}

/** Takes pictures of the whole page, on a phone and on a wide screen. */
async function pictures(name) {
  for (const [size, width] of [["narrow", 390], ["wide", 1100]]) {
    await picture(`${name}-${size}`, { width, height: 700, scheme: "light" });
    // The first picture sets the width, on which the page's height depends.
    const height = await read("document.documentElement.scrollHeight");
    await picture(`${name}-${size}`, { width, height, scheme: "light" });
  }
}

async function key(name, code) {
  for (const type of ["keyDown", "keyUp"]) {
    const text = type === "keyDown" && name === "Enter" ? "\r" : undefined;
    await tell("Input.dispatchKeyEvent", { type, key: name, windowsVirtualKeyCode: code, text });
  }
}

const find = (selector) => `document.querySelector(${JSON.stringify(selector)})`;
const says = (selector, text) =>
  `${find(selector)}?.innerText.includes(${JSON.stringify(text)})`;
const click = (selector) => read(`${find(selector)}.click()`);

/** The row of the key list with this name. */
const row = (name) => `[...document.querySelectorAll("#list details")].find((it) =>
  it.querySelector(".name").textContent === ${JSON.stringify(name)})`;

async function toggle(name) {
  await until(`${name} is not listed`, `!!${row(name)}`);
  await read(`${row(name)}.firstElementChild.click()`);
}

/** Waits for a visible button among the keys that has this text, and whose editor is idle. */
async function buttonFor(text) {
  const button = `[...document.querySelectorAll("#keys button")].find((it) =>
    it.checkVisibility() && !it.closest("[aria-busy]") &&
    it.textContent === ${JSON.stringify(text)})`;
  await until(`there is no button "${text}"`, `!!${button}`);
  return button;
}

const press = async (text) => read(`${await buttonFor(text)}.click()`);

/** Clicks twice with the mouse where a button is. */
async function doubleClick(text) {
  const place = await read(`((button) => {
    button.scrollIntoView({ block: "center" });
    const { x, y, width, height } = button.getBoundingClientRect();
    return { x: x + width / 2, y: y + height / 2 };
  })(${await buttonFor(text)})`);
  for (const clickCount of [1, 2]) {
    for (const type of ["mousePressed", "mouseReleased"]) {
      await tell("Input.dispatchMouseEvent", { type, ...place, button: "left", clickCount });
    }
  }
}

const select = (db) => read(`((field) => {
  field.value = ${db};
  field.dispatchEvent(new Event("change"));
})(${find("#find select")})`);

/** Runs an inline Redis command that has a short reply. */
async function redis(db, command) {
  const { hostname, port } = new URL(url);
  const socket = connect(port, hostname);
  const ask = (line) => new Promise((resolve) => socket.once("data", resolve).write(`${line}\r\n`));
  await ask(`SELECT ${db}`);
  const reply = String(await ask(command)).trim();
  socket.end();
  if (reply.startsWith("-")) throw new Error(`${command}: ${reply}`);
  return reply;
}

/** Types a text in place of what is in a field. */
async function type(selector, text) {
  await until(`there is no ${selector}`, `!!${find(selector)}`);
  await read(`${find(selector)}.select()`);
  await tell("Input.insertText", { text });
}

/** Logs in with the keyboard alone: the form has the focus when it appears. */
async function logIn(user, password) {
  await until("no form to log in has the focus", "document.activeElement?.name === 'user'");
  await tell("Input.insertText", { text: user });
  await key("Tab", 9);
  await tell("Input.insertText", { text: password });
  await key("Enter", 13);
}

/** Loads a page, and waits until the old one is gone. */
async function load(method, params) {
  await read("window.isOld = true");
  await tell(method, params);
  await until("the page does not load", "!window.isOld && document.readyState === 'complete'");
}

const navigate = (url) => load("Page.navigate", { url });
const reload = () => load("Page.reload");

/** Opens a URL whose login dialog a person answers. The browser remembers that login. */
async function offerLogin(url, username, password) {
  offered = { response: "ProvideCredentials", username, password };
  await navigate(url);
  offered = null;
}

/** Runs a check in a new tab, and prints "done" if it has passed. */
async function run(check) {
  try {
    const { targetId } = await tell("Target.createTarget", { url: "about:blank" });
    session = (await tell("Target.attachToTarget", { targetId, flatten: true })).sessionId;
    await tell("Runtime.enable");
    await tell("Page.enable");
    await check();
    if (problems.length) throw new Error("the page had problems");
    console.log("done");
  } catch (error) {
    console.error([error.message, ...problems].join("\n"));
    process.exitCode = 1;
  }
  browser.kill();
}

module.exports = {
  assert, click, dialogs, doubleClick, find, key, logIn, navigate, offerLogin, picture, pictures,
  press, read, redis, reload, row, run, says, select, tell, toggle, type, until,
};
