import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { api, newTopic, read, Spy } from "./support.js";

const VALUES = [
  "9007199254740993",
  "null",
  null,
  '{"b": 2.50, "1": [-0, 1e2, "\\u00e9\\"]"]}',
  "0.1234567890123456789",
  undefined,
];
const HEADERS = [
  { key: "a", value: "/w==", value_encoding: "base64" },
  { key: "b", value: null },
  { key: "a", value: "2" },
];
const AS_JSON = { key_format: "json" };

/** Returns a topic that has these texts as its values. `undefined` is a tombstone without a key. */
async function topicWith(texts) {
  const topic = await newTopic();
  const key = "[1.0, 9007199254740993]";
  const records = texts.map((value) => ({
    ...(value === undefined ? { tombstone: true } : { key, value }),
    headers: HEADERS,
  }));
  await api("POST", `/api/topics/${topic}/produce?value_format=string`, { records });
  return topic;
}

async function stored(topic, count = VALUES.length) {
  const records = await read(topic, count, { value_format: "string" });
  return records.map(({ key, value, all_headers }) => ({ key, value, all_headers }));
}

/** Returns what `handler` writes for these texts. */
async function transformed(t, texts, handler, options) {
  const [input, topic] = await Promise.all([topicWith(texts), newTopic()]);
  const { client } = new Spy(t);
  const settings = { group: topic, auto_offset_reset: "earliest", dead_letter_topic: topic, ...options };
  const running = client.transform(input, (record) => ({ topic, ...handler(record) }), settings);
  const output = await Promise.race([stored(topic, texts.length), running]);
  client.stop();
  await running;
  return { input: await stored(input, texts.length), output };
}

describe("what was read", { concurrency: true }, () => {
  test("has exact integers and all headers, and says whether it is a tombstone", async () => {
    const [long, jsonNull, tombstone] = await read(await topicWith(VALUES), VALUES.length);
    assert.equal(long.value, 9007199254740993n);
    assert.deepEqual([jsonNull.value, jsonNull.tombstone], [null, false]);
    assert.deepEqual([tombstone.value, tombstone.tombstone], [null, true]);
    assert.deepEqual(long.headers, { b: null, a: "2" });
    assert.deepEqual(long.all_headers, [
      ["a", Uint8Array.of(255)],
      ["b", null],
      ["a", "2"],
    ]);
  });

  test("is written back exactly by produce", async (t) => {
    const [input, ofStream, ofQueue] = await Promise.all([topicWith(VALUES), newTopic(), newTopic()]);
    const { client } = new Spy(t);
    await client.produce(ofStream, await read(input, VALUES.length, AS_JSON), AS_JSON);
    const copy = (message) => client.produce(ofQueue, message, AS_JSON);
    await client.work(input, copy, { ...AS_JSON, topics: input, until: "empty" });
    assert.deepEqual(await stored(ofStream), await stored(input));
    assert.deepEqual(await stored(ofQueue), await stored(input));
  });

  test("is passed on exactly by transform", async (t) => {
    const copy = ({ key, value, headers }) => ({ key, value, headers });
    const { input, output } = await transformed(t, VALUES, copy, { ...AS_JSON, output: AS_JSON });
    assert.deepEqual(output, input);
  });

  test("is written with the changes of the handler", async (t) => {
    const change = (record) => {
      if (record.value?.id) record.value.seen = true;
      else record.value = null;
      return { key: "k", value: record.value, tombstone: record.offset === 2 || undefined };
    };
    const { output } = await transformed(t, ['{"id": -9007199254740993}', "1", "null"], change);
    const values = output.map((record) => record.value);
    assert.deepEqual(values, ['{"id":-9007199254740993,"seen":true}', null, null]);
  });

  test("keeps the text of its other numbers if it is changed", async (t) => {
    const same = '"a":1.000000000000000001,"items":[{"p":2.50},{"p":2.5}]';
    const text = `{${same},"rate":0.1234567890123456789,"old":3.10,"id":9007199254740993}`;
    const change = ({ value: { rate, ...others } }) => ({
      value: { ...others, old: 3.2, id: others.id - 1n, own: 1, renamed: rate, inner: { a: others.a } },
    });
    const { output } = await transformed(t, [text], change);
    const added = '"own":1,"renamed":0.1234567890123456789,"inner":{"a":1.000000000000000001}';
    assert.equal(output[0].value, `{${same},"old":3.2,"id":9007199254740992,${added}}`);
  });

  test("keeps the text of numbers among spaces, escapes and strings that look like numbers", async (t) => {
    const text = String.raw`{"\u00e9" : [ 1.0, "x\\", "\", 1.0]", 1, -0, 1E2 ], "b": {"c": true, "\u00e9": 1}}`;
    const { output } = await transformed(t, [text], ({ value }) => ({ value: { own: 1, ...value } }));
    assert.equal(output[0].value, String.raw`{"own":1,"é":[1.0,"x\\","\", 1.0]",1,-0,1E2],"b":{"c":true,"é":1}}`);
  });

  test("keeps its repeated headers as a dead letter", async (t) => {
    const { input, output } = await transformed(t, ["1"], () => assert.fail("a bad record"));
    assert.deepEqual(output[0].all_headers.slice(0, HEADERS.length), input[0].all_headers);
  });
});
