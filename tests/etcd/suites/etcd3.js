// Uses the Node.js library etcd3: node etcd3.js URL
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { Etcd3, EtcdLockFailedError } = require("etcd3");

async function keysAndWatches(client) {
  const watcher = await client.watch().key("a").withPreviousKV().create();
  const put = once(watcher, "put");
  await client.put("a").value("1");
  assert.equal(String((await put)[0].value), "1");

  const lease = client.lease(3600);
  await lease.put("b").value("2");
  assert.equal((await lease.keepaliveOnce()).TTL, "3600");
  assert.deepEqual(await client.getAll().strings(), { a: "1", b: "2" });
  await lease.revoke();
  assert.equal(await client.getAll().count(), 1);

  const deleted = once(watcher, "delete");
  const txn = client.if("a", "Value", "==", "1").then(client.delete().key("a"));
  assert.ok((await txn.commit()).succeeded);
  assert.equal(String((await deleted)[1].value), "1");
  await watcher.cancel();
}

// The library repeats each transaction until no other has changed what it read.
async function concurrentIncrements(client) {
  const increment = () =>
    client.stm({ retries: 100 }).transact(async (tx) => {
      await tx.put("count").value(((await tx.get("count").number()) ?? 0) + 1);
    });
  await Promise.all(Array.from({ length: 10 }, increment));
  assert.equal(await client.get("count").number(), 10);
}

async function locksAndElections(client) {
  await client.lock("lock").do(async () => {
    await assert.rejects(client.lock("lock").acquire(), EtcdLockFailedError);
  });

  const election = client.election("vote");
  const first = election.campaign("one");
  await first.wait();
  const second = election.campaign("two");
  const elected = second.wait();
  assert.equal(await election.leader(), "one");
  await first.resign();
  await elected;
  assert.equal(await election.leader(), "two");
  await second.resign();
}

async function main() {
  const client = new Etcd3({ hosts: process.argv[2] });
  await keysAndWatches(client.namespace("node/"));
  await concurrentIncrements(client);
  await locksAndElections(client);
  console.log("done");
  // A lock that was refused leaves its lease's timer running.
  process.exit(0);
}

main();
