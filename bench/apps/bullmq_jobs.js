// Adds jobs to a BullMQ queue, then processes them, and prints the duration of both phases.
//
// usage: node bullmq_jobs.js PORT JOBS [waitaof]
const { Queue, Worker } = require("bullmq");
const { Redis } = require("ioredis");

const PRODUCERS = 32;
const WORKERS = 4;
const CONCURRENCY = 8;
const connection = { host: "127.0.0.1", port: Number(process.argv[2]) };
const jobs = Number(process.argv[3]);

// Withholds each script's reply until the primary and a replica have synced its writes. WAITAOF
// blocks its connection, so the scripts that are sent meanwhile share the next one.
function awaitReplicaAfterScripts() {
  const send = Redis.prototype.sendCommand;
  const barriers = new WeakMap();

  function nextBarrier(client) {
    const last = barriers.get(client);
    if (last && !last.isSent) return last.done;
    const barrier = { isSent: false };
    barrier.done = (async () => {
      await last?.done;
      await new Promise(setImmediate);
      barrier.isSent = true;
      // Without WAIT, WAITAOF can last until the replica's next periodic report.
      await Promise.all([client.call("WAIT", 1, 0), client.call("WAITAOF", 1, 1, 0)]);
    })();
    barriers.set(client, barrier);
    return barrier.done;
  }

  Redis.prototype.sendCommand = function (command, ...rest) {
    const reply = send.call(this, command, ...rest);
    if (!command.name.startsWith("eval")) return reply;
    return Promise.all([reply, nextBarrier(this)]).then(([value]) => value);
  };
}

async function add() {
  const queue = new Queue("bench", { connection });
  const text = "x".repeat(300);
  let added = 0;
  async function produce() {
    while (added < jobs) {
      await queue.add("job", { number: added++, text }, { removeOnComplete: 1000 });
    }
  }
  await Promise.all(Array.from({ length: PRODUCERS }, produce));
}

function work() {
  return new Promise((resolve, reject) => {
    let remaining = jobs;
    for (let started = 0; started < WORKERS; started++) {
      const worker = new Worker("bench", async () => 1, { connection, concurrency: CONCURRENCY });
      worker.on("error", reject);
      worker.on("failed", (_job, error) => reject(error));
      worker.on("completed", () => {
        if (--remaining === 0) resolve();
      });
    }
  });
}

async function seconds(phase) {
  const start = performance.now();
  await phase();
  return (performance.now() - start) / 1000;
}

async function main() {
  if (process.argv[4] === "waitaof") awaitReplicaAfterScripts();
  console.log(`add_seconds=${await seconds(add)} work_seconds=${await seconds(work)}`);
  process.exit(0);
}

main();
