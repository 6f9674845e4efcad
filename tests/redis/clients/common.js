// What the programs of both clients for Node.js do alike: node PROGRAM URL WRITES
const assert = require("node:assert");

// Has `prepare` connect a client and try some commands, and then counts with that client.
exports.run = async (prepare) => {
  const [url, writes] = process.argv.slice(2);
  const client = await prepare(url, new URL(url).pathname.slice(1));
  console.log("counting");
  for (let number = 1; number <= Number(writes); number++) {
    assert.equal(await client.incr("count"), number);
  }
  console.log("done");
  process.exit(0);
};
