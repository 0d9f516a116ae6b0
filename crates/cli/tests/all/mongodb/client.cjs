// Increments a counter until the input ends, then prints a report like that of client.py. It runs
// under Node.js with the URI as its argument, and in mongosh, which provides `db`.
/* global db */

async function load(counters, isFinished, writers) {
  const _id = String(Math.random());
  const report = { acknowledged: 0, errors: [], lost: 0 };
  await counters.insertOne({ _id, n: 0 });
  console.log("writing");
  async function write() {
    while (!isFinished()) {
      try {
        await counters.updateOne({ _id }, { $inc: { n: 1 } });
        report.acknowledged += 1;
      } catch (error) {
        report.errors.push(String(error));
      }
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
  }
  await Promise.all(Array.from({ length: writers }, write));
  const counter = await counters.findOne({ _id });
  console.log(JSON.stringify({ ...report, counter_excess: [counter.n - report.acknowledged] }));
}

async function main() {
  let isFinished = false;
  process.stdin.on("end", () => (isFinished = true)).resume();
  if (typeof db !== "undefined") {
    return load(db.getSiblingDB("app").counters, () => isFinished, 1);
  }
  const client = new (require("mongodb").MongoClient)(process.argv[2]);
  await load(client.db("app").collection("counters"), () => isFinished, 4);
  await client.close();
}

main();
