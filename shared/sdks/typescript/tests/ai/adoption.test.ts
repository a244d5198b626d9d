// An existing agent, made durable and run in processes that are killed.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFile, symlink } from "node:fs/promises";
import { createServer } from "node:http";
import { resolve } from "node:path";
import { build } from "esbuild";
import { expect, onTestFinished, test, vi } from "vitest";
import { gate, listen, until } from "../rig.js";
import { AgentRig } from "./agent-rig.js";
import { scripted } from "./scripted-model.js";

vi.stubEnv("STANDFAST_CLAIM_LENGTH", "3s");
const rig = new AgentRig();
const PROGRAM = "tests/programs/durable-agent.mjs";

test("making an agent durable changes five lines", async () => {
  const lines = async (path: string) => (await readFile(path, "utf8")).split("\n");
  const [plain, durable] = [await lines("tests/programs/plain-agent.mjs"), await lines(PROGRAM)];
  expect(durable.filter((line) => !plain.includes(line))).toHaveLength(5);
  expect(plain.filter((line) => !durable.includes(line))).toHaveLength(2);
});

/** Returns a function that starts a worker process, and returns a function that kills it. */
async function workers(env: object): Promise<() => () => Promise<unknown>> {
  const cwd = rig.server.folder;
  const outfile = `${cwd}/agent.mjs`;
  const alias = { "standfast/ai": "./src/ai.ts" };
  const options = { bundle: true, platform: "node", format: "esm", packages: "external" } as const;
  await build({ entryPoints: [PROGRAM], outfile, alias, ...options });
  await symlink(resolve("node_modules"), `${cwd}/node_modules`);
  return () => {
    const child = spawn(process.execPath, [outfile], { cwd, env: { ...env }, stdio: "inherit" });
    const exited = once(child, "exit");
    const kill = () => {
      child.kill("SIGKILL");
      return exited;
    };
    onTestFinished(() => kill().then(() => {}));
    return kill;
  };
}

test("it survives kill -9 in a model call, in a tool and during an approval", async () => {
  const stuck = new Set<unknown>();
  /** Never answers the first request for a subject. */
  const hangOnce = (subject: unknown) => !stuck.has(subject) && stuck.add(subject) && gate().opened;
  const { url, requests } = await scripted(async ({ turn, results, messages }) => {
    const order = messages[1]?.content;
    if (order === "model") await hangOnce(order);
    return turn < 2 ? { calls: [[turn ? "refund" : "lookup", { order }]] } : { text: results };
  });
  const paths: unknown[] = [];
  const shop = createServer(async ({ url: path }, response) => {
    paths.push(path);
    if (path === "/lookup/tool") await hangOnce(path);
    response.end(path);
  });
  const startWorker = await workers({ MODEL_URL: url, SHOP_URL: `http://${await listen(shop)}` });
  const start = (ticket: string) => rig.client.startFunction("support", { ticket });

  const kill = startWorker();
  await rig.online("support");
  const waiting = await start("approval");
  await rig.suspended(waiting.id, "refund-1");
  const [inModel, inTool] = [await start("model"), await start("tool")];
  await until(() => stuck.size === 2);
  await kill();

  expect((await rig.card(waiting.id, "refund-1"))?.input).toEqual({ order: "approval" });
  await rig.answer(waiting.id, "refund-1", "approve");
  startWorker();
  for (const { id } of [inModel, inTool]) await rig.answer(id, "refund-1", "approve");
  const refunds = ["/refund/approval", "/refund/model", "/refund/tool"];
  expect(await Promise.all([waiting, inModel, inTool].map((it) => rig.result(it)))).toEqual(
    refunds,
  );

  const lookups = ["/lookup/approval", "/lookup/model", "/lookup/tool", "/lookup/tool"];
  expect(paths.sort()).toEqual([...lookups, ...refunds]);
  expect(requests).toHaveLength(3 * 3 + 1);
  // The provider may have billed the lost request, so its estimate counts.
  expect((await rig.spent(inModel.id)).usd).toBeGreaterThan(0.08);
}, 180_000);
