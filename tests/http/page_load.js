// Runs the script of the web UI's load view without a browser, and fails its request in each way.
"use strict";
const { equal, match } = require("node:assert/strict");
const { readFileSync } = require("node:fs");
const { runInNewContext } = require("node:vm");

const source = readFileSync(`${__dirname}/../../src/frontend/http/page/load.js`, "utf8");
// As release 0.11.0 reports it.
const user = { user: "jobs", command: "set", database: 3, calls_per_second: 12, time_percent: 4 };
const report = () => Response.json({ users: [user], missing: [] });
const failure = (status) => new Response("why", { status });

/** Returns a function that runs one round with this answer, and resolves to the view's text. */
function open() {
  let text, answer;
  const element = {
    value: "users", addEventListener() {}, replaceChildren(...parts) { text = parts.join(); },
  };
  const page = {
    PATIENCE: 1, login: null, isStranger: false, askAny: async () => answer, byId: () => element,
    clock: String, note: String, number: String, visible: String, show() {},
    namedTable: (_, rows) => rows, reasonOf: (failed) => failed.text(),
    getSelection: () => ({ isCollapsed: true }),
  };
  runInNewContext(source, page);
  return async (next, hasLeader = true) => {
    answer = next;
    await page.updateLoad(hasLeader);
    return element.hidden ? "hidden" : text;
  };
}

async function main() {
  for (const status of [401, 429, 500, 502, 503]) {
    const round = open();
    await round(report());
    equal(await round(failure(status)), status === 401 ? "hidden" : "No figures: why");
    match(await round(report()), /^jobs,set,3,12,–,4.0%/, `the view is stuck after ${status}`);
  }

  const refused = open();
  await refused(failure(403));
  equal(await refused(report()), "hidden", "a refused login is tried again");

  const round = open(), { promise, resolve } = Promise.withResolvers();
  const pending = round(promise);
  match(await round(report(), false), /no leader/);
  resolve(failure(503));
  match(await pending, /no leader/, "a late timeout hides the cause");
  match(await round(report()), /^jobs/, "the view is stuck after an election");
}

main();
