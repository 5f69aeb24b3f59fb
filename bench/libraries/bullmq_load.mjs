// Adds BullMQ jobs from eight producers, and lets four workers finish them, for `ochre-bench speed`.
// Reads lines of "PORT WORKLOAD CALLS", and prints a line after each.
import { createInterface } from "node:readline";
import { Queue, Worker } from "bullmq";

const PRODUCERS = 8;
const WORKERS = 4;

async function run(port, jobs) {
  const connection = { host: "127.0.0.1", port, maxRetriesPerRequest: null };
  const queue = new Queue("jobs", { connection });
  const workers = Array.from({ length: WORKERS }, () => new Worker("jobs", async () => "ok", { connection, concurrency: 4 }));
  let finished = 0;
  const allFinished = new Promise((resolve) => {
    for (const worker of workers) {
      worker.on("completed", () => {
        finished += 1;
        if (finished === jobs) resolve();
      });
    }
  });
  const produce = async (_, first) => {
    for (let number = first; number < jobs; number += PRODUCERS) {
      await queue.add("mail", { number }, { removeOnComplete: true });
    }
  };
  await Promise.all(Array.from({ length: PRODUCERS }, produce));
  await allFinished;
  await Promise.all([queue, ...workers].map((it) => it.close()));
}

for await (const line of createInterface({ input: process.stdin })) {
  const [port, , jobs] = line.split(" ");
  await run(Number(port), Number(jobs));
  console.log("done");
}
