// BullMQ:  node bullmq.js produce|work.  The pipes are those of pipes.py.

const fs = require("node:fs");
const { Queue, Worker } = require("bullmq");

const server = new URL(process.env.REDIS_URL);
const connection = { host: server.hostname, port: Number(server.port) };
const payload = process.env.JOBS_INSTANCE.repeat(64);
const pipes = process.env.JOBS_PIPES;

async function produce() {
  const queue = new Queue("jobs", { connection });
  for await (const orders of fs.createReadStream(`${pipes}/orders`)) {
    for (const _ of orders) await queue.add("job", { payload });
  }
}

function work() {
  const done = fs.openSync(`${pipes}/done`, "w");
  new Worker("jobs", async (job) => fs.writeSync(done, job.data.payload[0]), { connection });
}

process.argv[2] === "work" ? work() : produce();
