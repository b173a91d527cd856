// Uses kafka-rest. It reads only with version 1, so this reports what Kafka has acknowledged.
const assert = require("node:assert");
const readline = require("node:readline");
const { promisify } = require("node:util");
const KafkaRest = require("kafka-rest");

const [url, name] = process.argv.slice(2);
const kafka = new KafkaRest({ url });
const call = (object, method, ...values) => promisify(object[method]).call(object, ...values);

(async () => {
  assert((await call(kafka.topics, "list")).some((topic) => topic.name === name));
  assert.equal((await call(kafka.brokers, "list")).length, 1);
  assert.equal((await call(kafka.topic(name).partitions, "list")).length, 3);
  for await (const value of readline.createInterface({ input: process.stdin })) {
    try {
      const response = await call(kafka.topic(name), "produce", value);
      assert(response.offsets[0].offset >= 0);
      console.log(JSON.stringify({ read: [value] }));
      console.log(JSON.stringify({ error: null }));
    } catch (error) {
      console.log(JSON.stringify({ error: String(error) }));
    }
  }
})();
