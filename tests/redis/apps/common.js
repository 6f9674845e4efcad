// Shared by the JavaScript applications. RAFTKV_PORTS lists the ports of three nodes.
// RAFTKV_SETTINGS is the directory of scripts/checks/production.sh.
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");

const setting = (name) => fs.readFileSync(`${process.env.RAFTKV_SETTINGS}/${name}`, "utf8");

// The options of ioredis, for the user of docs/operate/day-one.md.
const nodes = process.env.RAFTKV_PORTS.split(",").map((port) => ({
  host: "127.0.0.1",
  port: Number(port),
  db: 3,
  username: "shop",
  password: setting("shop-password").trim(),
  tls: { ca: setting("certs/ca.pem") },
}));

const range = (length) => Array.from({ length }, (_, index) => index);

async function waitUntil(condition) {
  const deadline = Date.now() + 60_000;
  while (!(await condition())) {
    if (Date.now() > deadline) throw new Error(`still false after 60 s: ${condition}`);
    await sleep(50);
  }
}

// Exits with 0 only if main finishes, and not if the event loop merely runs dry.
function run(main) {
  process.exitCode = 1;
  main().then(() => process.exit(0));
}

module.exports = { nodes, range, run, waitUntil };
