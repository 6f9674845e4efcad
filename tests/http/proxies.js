// Uses every HTTP route and the web UI through real proxies, first anonymously and then as a user.
// scripts/checks/proxies.sh starts the cluster.
//
// usage: node proxies.js URL FOLDER KVCLI
"use strict";
const { equal } = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const {
  click, find, logIn, navigate, press, redis, run, says, select, toggle, type, until,
} = require("./chromium.js");
const { Client, TEXT, checkRoutes, checkSilentWatch } = require("./proxy_routes.js");
const { KINDS, startProxy } = require("./proxy_servers.js");

const [url, , kvcli] = process.argv.slice(2);
const node = new URL(url).origin;

const SETUPS = [
  { path: "/kv/", compresses: false },
  { path: "/tools/kv/", compresses: true },
  { path: "/", compresses: true },
];

/** Creates, edits and deletes a key whose name a proxy would turn into that of its neighbour. */
async function checkPage(server, login) {
  const direct = new Client(node, login), name = "/a//../b?", path = "/keys?db=4&key=/a//../b%3F";
  await direct.ask("PUT /keys?db=4&key=b%3F", 204, { body: "neighbour" });
  await navigate(`${server.url.replace("127.0.0.1", "kv.example.test")}/`);
  if (login) await logIn(login.user, login.password);
  await until("it does not show the nodes and the keys",
    `${says("#state", "all 3 nodes up")} && !${find("#find")}.inert`);
  await until("it does not show the load", `!!${find("#load table")}`);
  await click("#measure");
  await until("it does not show the memory", says("#du", "Largest keys"));

  await click("#find [name=fold]");
  await select(4);
  await click("#add");
  await type("#list .new input", name);
  await type("#list textarea", TEXT);
  await press("Save");
  await until("the key is not created", says("#list", "Created."));
  await select(4);
  await toggle(name);
  await until("the key does not open", `${find("#list textarea")}?.value.length > 1000`);
  await type(".ttl input", "1h");
  await press("Set TTL");
  await until("the TTL is not set", says("#list", "TTL set."));
  await type("#list textarea", "changed");
  await press("Save");
  await until("the value is not saved", says("#list", "Saved."));
  equal(await direct.text(path), "changed");
  await press("Delete");
  await press("Confirm delete");
  await until("the key is not deleted", says("#list", "Key deleted."));
  await direct.ask(`GET ${path}`, 404);
  equal(await direct.text("/keys?db=4&key=b%3F"), "neighbour");
}

async function checkAll(servers, login) {
  const failures = [];
  for (const server of servers) {
    console.error(`${server.name}${login ? ", with users" : ""}`);
    failures.push(...await checkRoutes(server, node, login));
    await checkPage(server, login).catch((error) =>
      failures.push(`${server.name}, the web UI: ${error.message}`));
  }
  return failures;
}

function expectNone(failures) {
  if (failures.length) throw new Error(failures.join("\n"));
}

async function main() {
  const servers = [];
  for (const kind of Object.keys(KINDS)) {
    for (const setup of SETUPS) servers.push(await startProxy(kind, node, setup));
  }
  await redis(3, "HSET hash f v");
  await redis(3, "XADD stream 1 f v");
  const silent = servers.map((server) => checkSilentWatch(server, node));
  expectNone((await Promise.all([checkAll(servers), ...silent])).flat());

  const login = { user: "root", password: "root's" };
  execFileSync(kvcli, ["--cluster", new URL(url).host, "user", "add", login.user, "--admin"],
    { env: { ...process.env, RAFTKV_NEW_PASSWORD: login.password } });
  expectNone(await checkAll(servers, login));
}

// Responses that were not read keep their connections open.
run(main).then(() => process.exit());
