// node sentinel.js ioredis|node-redis HOST PASSWORD PORT...: see ../sentinel_clients.py.
const readline = require("node:readline");

const [library, host, password, ...ports] = process.argv.slice(2);
const sentinels = ports.map((port) => ({ host, port: Number(port) }));
const ignore = () => {};

async function connect() {
  if (library === "ioredis") {
    const Redis = require("ioredis");
    const options = { sentinels, password, name: "mymaster", failoverDetector: true, sentinelCommandTimeout: 500 };
    return ["master", "slave"].map((role) => new Redis({ ...options, role }).on("error", ignore));
  }
  const client = require("redis").createSentinel({
    name: "mymaster",
    sentinelRootNodes: sentinels,
    nodeClientOptions: { password },
    replicaPoolSize: 1,
    scanInterval: Number(process.env.SCAN_INTERVAL_MS ?? 0),
  });
  await client.on("error", ignore).connect();
  return [client, client];
}

connect().then(async ([master, replica]) => {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [command, key, value] = line.split(" ");
    const reply = command === "SET" ? master.set(key, value) : replica.get(key);
    const late = new Promise((resolve) => setTimeout(resolve, 1000, "no reply"));
    console.log(await Promise.race([reply, late]).catch((error) => error.message));
  }
  process.exit();
});
