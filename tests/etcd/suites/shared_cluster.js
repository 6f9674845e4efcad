// The Redis clients of shared_cluster.py. Each role runs until its standard input ends, and then
// prints its counts as JSON.
//
// usage: shared_cluster.js ROLE DATABASE CA_FILE PORT...
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const Redis = require("ioredis");

const [role, database, authority, ...ports] = process.argv.slice(2);
let isRunning = true;
process.stdin.on("end", () => (isRunning = false)).resume();

// The clients of a role are spread over the nodes. Each waits for its node to return.
function connect(number) {
  const client = new Redis({
    host: "127.0.0.1",
    port: Number(ports[number % ports.length]),
    db: Number(database),
    username: role,
    password: process.env.PASSWORD,
    tls: { ca: fs.readFileSync(authority) },
    maxRetriesPerRequest: null,
  });
  return client.on("error", () => {});
}

// Repeats `step` on several connections. Returns how often it succeeded, and its errors by text.
async function repeat(connections, step) {
  const counts = { done: 0, errors: {} };
  const run = async (client) => {
    while (isRunning) {
      try {
        await step(client);
        counts.done++;
      } catch (error) {
        const text = error.message.replace(/\d+/g, "N").slice(0, 60);
        counts.errors[text] = (counts.errors[text] ?? 0) + 1;
        await sleep(100);
      }
    }
  };
  await Promise.all(Array.from({ length: connections }, (_, number) => run(connect(number))));
  return counts;
}

async function queue() {
  const [added, processed] = [new Set(), new Set()];
  for (const number of [0, 1, 2]) {
    const options = { connection: connect(number), concurrency: 4 };
    const worker = new Worker("jobs", async (job) => void processed.add(job.id), options);
    worker.on("error", () => {});
  }
  const jobs = new Queue("jobs", { connection: connect(1) }).on("error", () => {});
  for (let number = 0; isRunning; number++) {
    const jobId = `job-${number}`;
    await jobs.add("job", {}, { jobId }).then(() => added.add(jobId), () => {});
    // On a slow machine, 50 jobs a second take a tenth of the time, which `doctor` calls a flood.
    await sleep(100);
  }
  const lost = () => [...added].filter((id) => !processed.has(id)).length;
  // A job whose worker lost its node returns to the queue after two checks for stalled jobs.
  for (let waited = 0; lost() > 0 && waited < 120; waited++) await sleep(1000);
  return { added: added.size, lost: lost() };
}

function cache() {
  let next = 0;
  return repeat(3, async (client) => {
    const keys = Array.from({ length: 50 }, () => `page:${next++}`);
    await client.mset(keys.flatMap((key) => [key, "x".repeat(1000)]));
    await client.mget(keys);
    await sleep(50);
  });
}

// The script earns the longest time limit with its writes, and then never ends.
const SCRIPT = `for _ in ipairs(redis.call('ZRANGE', KEYS[1], 0, -1)) do
  redis.call('INCR', KEYS[2])
end
while true do end`;

async function analyst() {
  const loader = connect(0);
  for (let first = 0; first < 150_000; first += 5000) {
    const members = Array.from({ length: 5000 }, (_, at) => [first + at, first + at]);
    await loader.zadd("events", ...members.flat());
  }
  console.log("loaded");
  const [reads, scripts] = await Promise.all([
    repeat(12, (client) => client.zintercard(4, "events", "events", "events", "events")),
    // Each script is stopped at its time limit, and holds up other writes until then.
    repeat(1, (client) => client.eval(SCRIPT, 2, "events", "count").finally(() => sleep(10_000))),
  ]);
  return { reads, scripts };
}

function flood() {
  const sets = Array.from({ length: 1000 }, (_, key) => ["set", key, "x".repeat(100)]);
  return repeat(10, (client) => client.pipeline(sets).exec());
}

function values() {
  const value = require("node:crypto").randomBytes(4 << 20);
  return repeat(4, (client) => client.set("model", value));
}

function script() {
  return repeat(2, (client) => client.eval("while true do end", 0));
}

// Like a pool that never takes a connection back. A refused connection is not opened again.
async function leak() {
  while (isRunning) {
    connect(0).options.retryStrategy = null;
    await sleep(20);
  }
  return {};
}

({ queue, cache, analyst, flood, values, script, leak })[role]().then((result) => {
  console.log(JSON.stringify(result));
  process.exit(0);
});
