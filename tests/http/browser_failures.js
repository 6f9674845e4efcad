// The page recovers from the failure of each request, and its views of load and memory are usable.
"use strict";
const { assert, click, find, press, read, redis, reload, row, says, select, tell, toggle, until } =
  require("./chromium.js");

const DB = 11;

/** Runs in the page before its own script. The first request that matches `failing` fails. */
function failOnce() {
  const send = globalThis.fetch;
  globalThis.failing = JSON.parse(sessionStorage.getItem("failing"));
  globalThis.fetch = async (url, options) => {
    const { pathname, search } = new URL(url), { pattern, status } = globalThis.failing ?? {};
    if (!pattern || !new RegExp(pattern).test(pathname + search)) return send(url, options);
    globalThis.failing = null;
    if (!status) throw new TypeError("Failed to fetch");
    return new Response("the node is busy", { status });
  };
}

/** Each request, with what makes the page send it, and repeat it if it does not by itself. */
const REQUESTS = {
  "^/status$": null,
  "^/status/\\d": null,
  "^/user": null,
  "^/load": null,
  [`^/keys\\?prefix.*db=${DB}`]: async () => {
    await until("it does not know the user", `!${find("#find")}.inert`);
    await select(DB);
  },
  "^/keys\\?key": async () => {
    await select(DB);
    await toggle("k");
  },
  "^/du": () => click("#measure"),
};

exports.checkFailures = async () => {
  await redis(DB, "SET k value");
  const source = `(${failOnce})()`;
  const { identifier } = await tell("Page.addScriptToEvaluateOnNewDocument", { source });
  for (const [pattern, act] of Object.entries(REQUESTS)) {
    for (const status of [503, 0]) {
      const what = `after ${status || "a lost connection"} for ${pattern}`;
      const failing = JSON.stringify({ pattern, status });
      await read(`sessionStorage.setItem("failing", ${JSON.stringify(failing)})`);
      await reload();
      await until(`it lists nothing ${what}`, `!!${find("#list :is(details, [role=alert])")}`);
      await act?.();
      await until(`nothing asks for ${pattern}`, "!failing");
      if (act) {
        await until(`it is silent ${what}`, `/busy|no node has/.test(${find("main")}.innerText)`);
        await act();
      }
      await until(`it does not recover ${what}`, `${says("#state", "all 3 nodes up")} &&
        ${says("#load-time", "estimates")} && !!${find("#list details")} &&
        !/busy|no node has|measuring|Loading/.test(${find("main")}.innerText)`);
    }
  }
  await tell("Page.removeScriptToEvaluateOnNewDocument", { identifier });
  await reload();
  await until("it lists no keys", `!!${find("#list details")}`);
};

exports.checkViews = async () => {
  const place = `${find("#keys")}.offsetTop`;
  const many = Array(60).fill({ user: "u", command: "get", calls_per_second: 1, time_percent: 1 });
  await assert("a longer load report moves the keys", `(() => {
    showLoad(null, "");
    const before = ${place};
    showLoad({ users: ${JSON.stringify(many)}, missing: [] });
    return ${place} === before;
  })()`);

  await assert("the header counts on nodes that are down", `(() => {
    const known = learn(), others = [...nodes.values()].filter((node) => node !== known.leads);
    return [" · 2 of 3 up · tolerates no failure", " · 1 of 3 up"].every((text, place) => {
      Object.assign(others[place], { isGone: true });
      known.leads.askedAt = others[1].askedAt = performance.now();
      summary(known);
      return ${find("#state")}.textContent.endsWith(text);
    });
  })()`);

  await redis(DB, "SET large:a v EX 9000");
  await redis(DB, "SETRANGE large:b 9000000 v");
  await click("#measure");
  await until("it shows no share of keys without a TTL", says("#du tbody tr", "2\t50%"));
  await read(`${find("#du-report > :first-child .age")}.since -= 600_000`);
  await until("an old report looks current", says("#du-report", "Measured 10 min ago"));
  await click("#du .named + .named button");
  await until("the largest key does not open",
    `${row("large:b")}?.innerText.includes("8.6 MiB") && ${says("#list", `in database ${DB}`)}`);
  await redis(DB, "FLUSHDB");
  await press("Show");
};
