// BullMQ, with producers, workers and event listeners at three different nodes.
const assert = require("node:assert/strict");
const { FlowProducer, Queue, QueueEvents, Worker } = require("bullmq");
const { nodes, range, run, waitUntil } = require("./common");

// BullMQ reports failed commands as events, and retries them.
function fail(error) {
  console.error(error);
  process.exit(1);
}

async function scenario(body) {
  const queue = new Queue(body.name, { connection: nodes[0] }).on("error", fail);
  queue.setMaxListeners(100);
  const events = new QueueEvents(body.name, { connection: nodes[2], lastEventId: "0" });
  events.on("error", fail);
  let worker;
  await body({
    queue,
    events,
    result: (job) => job.waitUntilFinished(events, 60_000),
    work(processor, options) {
      worker = new Worker(body.name, processor, { connection: nodes[1], ...options });
      worker.on("error", fail);
    },
  });
  await worker.close();
  await queue.obliterate();
  assert.equal(await queue.getJobCountByTypes(), 0);
  console.log(`${body.name}: ok`);
}

async function results({ queue, result, work }) {
  work(async (job) => ({ ...job.data, square: job.data.number ** 2 }), { concurrency: 5 });
  const data = range(20).map((number) => ({ number, text: "é\u0000😀", list: [], half: 0.5 }));
  const jobs = await queue.addBulk(data.map((data) => ({ name: "square", data })));
  assert.deepEqual(
    await Promise.all(jobs.map(result)),
    data.map((item) => ({ ...item, square: item.number ** 2 })),
  );
  assert.equal(await queue.getCompletedCount(), 20);
}

async function priorities({ queue, work }) {
  for (const priority of [3, 2_000_000, 1, 2]) await queue.add("ranked", {}, { priority });
  const order = [];
  work(async (job) => order.push(job.opts.priority));
  await waitUntil(() => order.length === 4);
  assert.deepEqual(order, [1, 2, 3, 2_000_000]);
}

async function delays({ queue, result, work }) {
  work(async () => Date.now());
  const distant = await queue.add("distant", {}, { delay: 3_600_000 });
  const soon = await queue.add("soon", {}, { delay: 500 });
  assert.ok((await result(soon)) >= soon.timestamp + 500);
  assert.equal(await distant.getState(), "delayed");
  await distant.promote();
  await result(distant);
  await queue.upsertJobScheduler("tick", { every: 200, limit: 3 });
  await waitUntil(async () => (await queue.getCompletedCount()) === 5);
}

async function retries({ queue, result, work }) {
  work(async (job) => {
    if (job.attemptsMade < 2) throw new Error("expected");
    return job.attemptsMade;
  });
  const backoff = { type: "exponential", delay: 50 };
  assert.equal(await result(await queue.add("enough", {}, { attempts: 3, backoff })), 2);
  const doomed = await queue.add("too few", {}, { attempts: 2 });
  await assert.rejects(result(doomed), /expected/);
  assert.equal((await queue.getFailed())[0].id, doomed.id);
  assert.deepEqual(await queue.clean(0, 10, "failed"), [doomed.id]);
}

async function flows({ queue, result, work }) {
  work(async (job) =>
    Object.values(await job.getChildrenValues()).reduce((sum, value) => sum + value, job.data),
  );
  const tree = (data, ...children) => ({ name: "sum", queueName: queue.name, data, children });
  const producer = new FlowProducer({ connection: nodes[0] });
  const { job } = await producer.add(tree(1, tree(2, tree(4), tree(8)), tree(16)));
  assert.equal(await result(job), 31);
}

async function progress({ queue, events, work }) {
  const seen = [];
  for (const name of ["waiting", "active", "progress", "completed", "deduplicated"]) {
    events.on(name, () => seen.push(name));
  }
  const options = { deduplication: { id: "once" } };
  const job = await queue.add("report", {}, options);
  assert.equal((await queue.add("report", {}, options)).id, job.id);
  work(async (job) => {
    await job.log("halfway");
    await job.updateProgress({ percent: 50 });
  });
  await waitUntil(() => seen.includes("completed"));
  assert.deepEqual(seen, ["waiting", "deduplicated", "active", "progress", "completed"]);
  assert.deepEqual((await queue.getJob(job.id)).progress, { percent: 50 });
  assert.deepEqual((await queue.getJobLogs(job.id)).logs, ["halfway"]);
}

run(() => Promise.all([results, priorities, delays, retries, flows, progress].map(scenario)));
