// BullMQ with the settings of docs/java.md. partitions/workloads.py describes the requests.
import { appendFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { Queue, Worker } from "bullmq";

const [host, port] = process.env.ADDRESSES.split(":");
// A worker blocks for up to 10 s, so the timeout must be longer.
const connection = { host, port: Number(port), password: process.env.PASSWORD, socketTimeout: 15_000 };

const logged = (emitter) => emitter.on("error", (error) => console.error(new Date(), error.message));
const queues = Object.fromEntries(["live", "parked"].map((name) => [name, logged(new Queue(name, { connection }))]));
const workers = [];

function work(name) {
  const perform = async (job) => appendFileSync("bullmq.done", `${job.data.number}\n`);
  workers.push(logged(new Worker(name, perform, { connection, concurrency: 2 })));
}

const verbs = {
  // ioredis repeats a command whose reply was lost. The ID keeps that from adding a second job.
  enqueue: async (name, number) => (await queues[name].add("note", { number }, { jobId: `job${number}` })).id,
  count: (name) => queues[name].getJobCountByTypes("waiting", "active", "delayed"),
  work,
  finish: () => Promise.all(workers.map((worker) => worker.close())),
};

async function answer([id, , verb, name, value]) {
  try {
    console.log(`${id} ok ${await verbs[verb](name, value)}`);
  } catch (error) {
    console.log(`${id} error ${error.message}`);
  }
}

work("live");
createInterface({ input: process.stdin }).on("line", (line) => answer(line.split(" ")));
