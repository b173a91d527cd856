import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { test } from "node:test";
import { checkSigterm, newTopic, Program, range, readValues, SLUICE_URL, UNUSED_URL, until } from "../support.js";

const BIN = "node_modules/.bin";
const urls = [UNUSED_URL, SLUICE_URL];
const EXPECTED = { stream: [1, 2, 3], consume: [1, 2, 3], work: [1, 2, 3] };

for (const [name, ...options] of [["bun"], ["deno", "run", "--allow-net"]]) {
  test(`all calls work in ${name}, although the first address refuses connections`, async (t) => {
    const program = new Program(t, [`${BIN}/${name}`, ...options, "runtimes/program.js", urls, await newTopic()]);
    await program.endsWith(0);
    assert.ok(program.output.includes(JSON.stringify(EXPECTED)), program.output);
  });
}

test("SIGTERM lets jobs finish in bun", (t) => checkSigterm(t, [`${BIN}/bun`]));
test("SIGTERM lets jobs finish in deno", (t) => checkSigterm(t, [`${BIN}/deno`, "run", "--allow-all"]));

test("workerd", async (t) => {
  const address = `127.0.0.1:${process.env.WORKERD_PORT}`;
  execFileSync(`${BIN}/bun`, ["build", "runtimes/worker.js", "--outfile", "bundle.js"]);
  writeFileSync(
    "workerd.capnp",
    `using Workerd = import "/workerd/workerd.capnp";
    const config :Workerd.Config = (
      services = [
        (name = "main", worker = (modules = [(name = "main", esModule = embed "bundle.js")], compatibilityDate = "2026-12-01")),
        (name = "internet", network = (allow = ["local"])),
      ],
      sockets = [(name = "http", address = "${address}", http = (), service = "main")],
    );`,
  );
  const workerd = new Program(t, [`${BIN}/workerd`, "serve", "workerd.capnp"]);
  await until("workerd listens", () => fetch(`http://${address}`).catch(() => {}));
  async function post(path, body) {
    const response = await fetch(`http://${address}${path}`, {
      method: "POST",
      body: JSON.stringify({ urls, ...body }),
    });
    assert.ok(response.ok, workerd.output);
    return response.json();
  }

  await t.test("all calls work, although the first address refuses connections", async () => {
    assert.deepEqual(await post("/", { topic: await newTopic() }), EXPECTED);
  });

  for (const exactly_once of [false, true]) {
    await t.test(`overlapping requests can use one client (exactly_once: ${exactly_once})`, async () => {
      const topic = await newTopic();
      const produce = (index) =>
        post("/produce", { topic, values: [2 * index, 2 * index + 1], options: { exactly_once } });
      await Promise.all(range(9).map(produce));
      await produce(9);
      const values = await readValues(topic, 20);
      assert.deepEqual(
        values.sort((a, b) => a - b),
        range(20),
      );
    });
  }
});
