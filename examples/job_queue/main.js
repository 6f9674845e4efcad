// The workload, the fault schedule and the count.
// Started by run.sh as: main.js STORE JOBS FAULTS DELAY DIRECTORY
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");
const { createMachines, partition } = require("./network");
const { Cluster, raftkv, redis } = require("./stores");

const JOBS_PER_SECOND = 100;
const CONCURRENCY = 16;
const JOB_MS = 20;
const FAULT_MS = 5000;
const PATIENCE_MS = 120_000;

/**
 * Polls until `attempt` returns something other than undefined. Errors are retried, too.
 * @template T
 * @param {string} what
 * @param {() => Promise<T | undefined>} attempt
 * @returns {Promise<T>}
 */
async function persist(what, attempt) {
  /** @type {unknown} */
  let cause;
  const timer = setTimeout(() => {
    throw new Error(`timed out waiting for ${what}`, { cause });
  }, PATIENCE_MS);
  for (;;) {
    const result = await attempt().catch((error) => void (cause = error));
    if (result !== undefined) {
      clearTimeout(timer);
      return result;
    }
    await sleep(100);
  }
}

/**
 * Adds jobs at a limited rate. A failed call is repeated with the same job id.
 * @param {Queue} queue
 * @param {string[]} ids
 * @param {Set<string>} acknowledged receives each id when its call has returned
 */
async function produce(queue, ids, acknowledged) {
  const pending = ids.values();
  let nextSlot = 0;
  async function producer() {
    for (const jobId of pending) {
      nextSlot = Math.max(nextSlot + 1000 / JOBS_PER_SECOND, performance.now());
      await sleep(Math.max(1, nextSlot - performance.now()));
      await persist(`${jobId} to be added`, () => queue.add("work", {}, { jobId }));
      acknowledged.add(jobId);
    }
  }
  await Promise.all(Array.from({ length: CONCURRENCY }, producer));
}

/**
 * Starts a worker that counts runs in this process's memory, out of reach of the faults.
 * @param {import("bullmq").ConnectionOptions} connection
 * @returns {Map<string | undefined, number>} the number of runs of each job id
 */
function consume(connection) {
  /** @type {Map<string | undefined, number>} */
  const runs = new Map();
  const worker = new Worker(
    "jobs",
    async (job) => {
      await sleep(JOB_MS);
      runs.set(job.id, (runs.get(job.id) ?? 0) + 1);
    },
    {
      connection,
      concurrency: CONCURRENCY,
      // Recover interrupted jobs sooner than by default, and never give up on one.
      lockDuration: 5000,
      stalledInterval: 1000,
      maxStalledCount: 1000,
      runRetryDelay: 500,
    },
  );
  // Errors are expected during faults, and BullMQ retries.
  worker.on("error", () => {});
  return runs;
}

async function main() {
  const [name, jobsText, faultsText, delayText, data] = process.argv.slice(2);
  const [jobs, faults, delay] = [jobsText, faultsText, delayText].map(Number);
  const cluster = new Cluster(name === "raftkv" ? raftkv : redis, await createMachines(), data);
  const healthyLeader = () => persist("a healthy cluster", () => cluster.healthyLeader());
  await healthyLeader();

  const started = performance.now();
  const queue = new Queue("jobs", {
    connection: cluster.connection(),
    defaultJobOptions: { delay },
  });
  queue.on("error", () => {});
  const runs = consume(cluster.connection());
  /** @type {Set<string>} */
  const acknowledged = new Set();
  const ids = Array.from({ length: jobs }, (_, index) => `job-${index}`);

  for (let round = 0; round < faults; round++) {
    const batch = ids.slice((round * jobs) / faults, ((round + 1) * jobs) / faults);
    const faultAt = acknowledged.size + batch.length / 5;
    const producing = produce(queue, batch, acknowledged);
    while (acknowledged.size < faultAt) await sleep(10);
    const leader = await healthyLeader();
    const kills = round % 2 === 0;
    const repair = kills ? cluster.kill(leader) : partition(leader);
    const fault = `${kills ? "killed" : "partitioned"} machine ${leader + 1}, the leader`;
    console.error(`${name}: ${fault}, after ${acknowledged.size} jobs`);
    await sleep(FAULT_MS);
    repair();
    await producing;
    await healthyLeader();
  }

  await persist("the queue to drain", async () =>
    (await queue.getJobCountByTypes("delayed", "waiting", "active")) === 0 ? true : undefined,
  );
  const completed = new Set(
    await persist("the completed jobs", () => queue.getRanges(["completed"], 0, -1)),
  );
  const lost = [...acknowledged].filter((id) => !runs.has(id));
  const forgotten = [...acknowledged].filter((id) => runs.has(id) && !completed.has(id));
  const report = {
    acknowledged: acknowledged.size,
    completed: completed.size,
    "lost: never run": lost.length,
    "run, but not on record": forgotten.length,
    "run more than once": [...runs.values()].filter((count) => count > 1).length,
    seconds: Math.round((performance.now() - started) / 1000),
  };
  console.log(name);
  for (const [label, value] of Object.entries(report)) {
    console.log(`  ${label.padEnd(24)}${String(value).padStart(7)}`);
  }
  process.exit(name === "raftkv" && lost.length + forgotten.length > 0 ? 1 : 0);
}

// The first process of a namespace has no default signal handlers.
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(130));
main();
