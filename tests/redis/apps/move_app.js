// A BullMQ queue moves from Redis to raftkv under load, while raftkv's leader is killed.
//
// RAFTKV_CLUSTER_DATA is the directory of scripts/cluster.sh. Redis is the redis-server on PATH.
const assert = require("node:assert/strict");
const { execFile, spawn } = require("node:child_process");
const { once } = require("node:events");
const path = require("node:path");
const { promisify } = require("node:util");
const { FlowProducer, Queue, Worker } = require("bullmq");
const Redis = require("ioredis");
const { nodes, range, run, waitUntil } = require("./common");

const DATA = process.env.RAFTKV_CLUSTER_DATA;
const JOBS_PER_PHASE = 1000;
const source = { host: "127.0.0.1", port: Number(process.env.RAFTKV_SOURCE_PORT) };
const added = [];
const completed = [];

function start(program, args) {
  const child = spawn(program, args, { stdio: ["ignore", "inherit", "pipe"] });
  process.on("exit", () => child.kill("SIGKILL"));
  child.stderr.pipe(process.stderr);
  return child;
}

// Adds plain, delayed, prioritized and failing jobs, and parents that wait for a child.
async function produce(connection) {
  const queue = new Queue("move", { connection });
  const flows = new FlowProducer({ connection });
  for (const number of range(JOBS_PER_PHASE)) {
    const name = `job-${added.length}`;
    const options = { attempts: 2, backoff: 200, removeOnComplete: { count: 50 } };
    if (number % 5 === 1) options.delay = (number * 37) % 10_000;
    if (number % 5 === 2) options.priority = 1 + (number % 9);
    added.push(name);
    if (number % 20 === 0) {
      const child = { name: `${name}-child`, queueName: "move" };
      added.push(child.name);
      await flows.add({ name, queueName: "move", children: [child] });
    } else {
      await queue.add(name, { failsOnce: number % 7 === 0 }, options);
    }
  }
  await Promise.all([queue.close(), flows.close()]);
}

function work(connection) {
  const processor = async (job) => {
    await job.updateProgress(50);
    if (job.data?.failsOnce && job.attemptsMade === 0) throw new Error("expected");
    completed.push(job.name);
  };
  return new Worker("move", processor, { connection, concurrency: 4 });
}

async function ask(connection, ...command) {
  const client = new Redis(connection).on("error", () => {});
  const reply = await client.call(...command);
  client.disconnect();
  return reply;
}

// Returns a node that still runs.
async function killLeader() {
  let leader;
  await waitUntil(async () => {
    const roles = await Promise.all(nodes.map((node) => ask(node, "INFO", "raft")));
    leader = roles.findIndex((info) => info.includes("raft_role:leader"));
    return leader >= 0;
  });
  const script = path.join(__dirname, "../../../scripts/cluster.sh");
  await promisify(execFile)(script, ["--quiet", "--data", DATA, "kill", `${leader + 1}`]);
  return nodes[(leader + 1) % nodes.length];
}

run(async () => {
  const listen = ["--bind", source.host, "--port", source.port, "--loglevel", "warning"];
  start("redis-server", [...listen, "--dir", DATA, "--save", "", "--repl-diskless-sync-delay", 0]);
  await ask(source, "PING");
  const workers = range(2).map(() => work(source));
  await produce(source);

  const importer = start(path.join(process.env.RAFTKV_BIN_DIR, "kvcli"), [
    ...["--cluster", nodes.map(({ host, port }) => `${host}:${port}`).join(",")],
    ...["import", `redis://${source.host}:${source.port}/0`, "--db", nodes[0].db, "--follow"],
  ]);
  const exited = once(importer, "exit");
  let messages = "";
  importer.stderr.on("data", (text) => (messages += text));
  await Promise.all([produce(source), waitUntil(() => messages.includes("following"))]);
  const [target] = await Promise.all([killLeader(), produce(source)]);
  await Promise.all(workers.map((worker) => worker.close()));
  importer.kill();
  assert.deepEqual(await exited, [0, null]);

  const moved = added.length - completed.length;
  assert.ok(moved > 0, "no job was left to move");
  work(target);
  await produce(target);
  const queue = new Queue("move", { connection: target });
  const pending = ["waiting", "active", "delayed", "prioritized", "waiting-children"];
  await waitUntil(async () => (await queue.getJobCountByTypes(...pending)) === 0);
  await waitUntil(() => completed.length >= added.length);
  assert.deepEqual(completed.sort(), added.sort());
  console.log(`${added.length} jobs completed once each; ${moved} of them were moved unfinished`);
});
