// Three machines, each a network namespace. This process's namespace routes between them.
const { execFileSync, spawn } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");

const HOSTS = ["10.0.1.2", "10.0.2.2", "10.0.3.2"];

/**
 * Runs commands of `ip` in this namespace, or in that of a machine.
 * @param {string[]} commands
 * @param {string[]} [enter] the machine's command prefix
 */
function ip(commands, enter = []) {
  const [program, ...words] = [...enter, "ip", "-batch", "-"];
  execFileSync(program, words, { input: commands.join("\n") + "\n" });
}

/** @returns {Promise<string[][]>} for each machine, the prefix that runs a command on it */
async function createMachines() {
  // Never reconfigure a real network.
  if (process.pid !== 1) throw new Error("start this program with run.sh");
  fs.writeFileSync("/proc/sys/net/ipv4/ip_forward", "1");
  ip(["link set lo up"]);
  const machines = [];
  for (const [index, host] of HOSTS.entries()) {
    const holder = spawn("unshare", ["--net", "sh", "-c", "echo ready; exec sleep infinity"]);
    await once(holder.stdout, "data");
    const enter = ["nsenter", `--net=/proc/${holder.pid}/ns/net`];
    const router = host.replace(/2$/, "1");
    ip([
      `link add to${index} type veth peer name eth0 netns ${holder.pid}`,
      `address add ${router}/24 dev to${index}`,
      `link set to${index} up`,
    ]);
    ip(
      [
        "link set lo up",
        `address add ${host}/24 dev eth0`,
        "link set eth0 up",
        `route add default via ${router}`,
      ],
      enter,
    );
    machines.push(enter);
  }
  return machines;
}

/**
 * Silently drops all packets between one machine and the others. Clients still reach all three.
 * @param {number} machine
 * @returns {() => void} heals the partition
 */
function partition(machine) {
  const alone = HOSTS[machine];
  const rules = HOSTS.filter((host) => host !== alone).flatMap((host) => [
    `from ${alone} to ${host} blackhole`,
    `from ${host} to ${alone} blackhole`,
  ]);
  ip(rules.map((rule) => `rule add ${rule}`));
  return () => ip(rules.map((rule) => `rule delete ${rule}`));
}

module.exports = { HOSTS, createMachines, partition };
