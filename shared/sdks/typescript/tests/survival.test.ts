// Workers survive their handlers, also when the SDK is bundled.

import { fork } from "node:child_process";
import { once } from "node:events";
import { text } from "node:stream/consumers";
import { type BuildOptions, build } from "esbuild";
import { expect, onTestFinished, test, vi } from "vitest";
import { gate, ONCE, Rig, until } from "./rig.js";

const rig = new Rig();

/** Bundles a worker and runs it in the server's folder, without a URL or `node_modules`. */
async function bundled(queue: string, options: BuildOptions = {}) {
  const cwd = rig.server.folder;
  const outfile = `${cwd}/${queue}.mjs`;
  const entryPoints = ["tests/programs/unruly-worker.mjs"];
  await build({ entryPoints, outfile, bundle: true, platform: "node", format: "esm", ...options });
  const child = fork(outfile, [queue], { cwd, env: {}, execArgv: [], silent: true });
  const ended = Promise.all([once(child, "exit"), child.stderr && text(child.stderr)]);
  onTestFinished(() => void child.kill("SIGKILL"));
  await rig.online(queue);
  const call = (name: string) => rig.client.start(queue, name, { queue, ...ONCE }).result();
  return { child, call, ended: ended.then(([[code], stderr]) => ({ code, stderr })) };
}

test("however a handler fails, only its attempt does", async () => {
  const { child, call, ended } = await bundled("unruly");
  const messages = {
    string: "plain",
    undefined: "undefined",
    object: "declined (code 402)",
    subclass: "Declined: no",
    proxy: "cannot be inspected",
    huge: "\ufffd!",
    delay: "slower",
    thenable: "RangeError: boom",
    generator: "cannot encode output: expected plain JSON",
    overflow: "Maximum call stack",
    timer: "RangeError: boom",
    rejection: "RangeError: boom",
    exit: "process.exit(3)",
    exitLater: "process.exit()",
    throwThenExit: "RangeError: boom",
    positional: "(input, attempt)",
    listener: "RangeError: boom",
  };
  await Promise.all(
    Object.entries(messages).map(([name, message]) =>
      expect(call(name), name).rejects.toThrow(message),
    ),
  );
  for (const name of ["afterwards", "microtask"]) await call(name).catch(() => {});
  expect(await call("pid")).toBe(child.pid);
  child.kill("SIGTERM");
  const { code, stderr } = await ended;
  expect(code).toBe(0);
  expect(stderr).toContain("uncaught error after the attempt");
  expect(stderr).not.toContain("no WebSocket");
});

test.each(["throw", "reject"])("the application's own %s still ends the process", async (how) => {
  const { child, ended } = await bundled(how);
  child.send(how);
  expect(await ended).toEqual({ code: 1, stderr: expect.stringContaining("RangeError: boom") });
});

test("a bundle without the WebSocket library polls", async () => {
  const { child, call, ended } = await bundled("bare", { external: ["ws"] });
  expect(await call("pid")).toBe(child.pid);
  child.kill("SIGTERM");
  expect(await ended).toEqual({ code: 0, stderr: expect.stringContaining("`ws` could not be") });
});

test("a handler that outlives its timeout keeps its slot", async () => {
  const warn = vi.spyOn(console, "warn");
  onTestFinished(() => warn.mockRestore());
  const finish = gate();
  let isStuck = true;
  await rig.work({ stuck: () => finish.opened, next: () => isStuck }, { concurrency: 1 });
  const stuck = await rig.client.start("stuck", {}, { timeout: { attempt: "1s" }, ...ONCE });
  await until(async () => (await stuck.status()).state !== "queued");
  const next = await rig.client.start("next");
  await expect(stuck.result()).rejects.toThrow(/timed out/);
  expect(warn).toHaveBeenCalledWith(expect.stringContaining("keeps its slot"));
  expect((await next.status()).state).toBe("queued");
  isStuck = false;
  finish.open();
  expect(await next.result()).toBe(false);
});

test("diagnostic text never changes an outcome", async () => {
  const broken = "a😀".slice(0, 2).repeat(50_000);
  await rig.work({
    chatty: async (_, attempt) => {
      if (attempt.number > 1) return attempt.lastProgress;
      attempt.log(broken);
      attempt.log(Symbol() as never);
      const effect = { name: "a", request: {}, says: broken, target: broken, send: async () => 1 };
      await attempt.effect({ ...effect, class: "idempotent" });
      attempt.progress(broken);
      throw new Error(broken);
    },
  });
  const handle = rig.client.start("chatty", {}, { retry: { backoff: "0s" } });
  expect(await handle.result()).toMatch(/^a\ufffda/);
  expect(await rig.client.logs(await handle.id, "main", { attempt: 1 })).toMatch(/Symbol\(\)\n$/);
});

test("an unusable receipt fails once, and its effect is not repeated", async () => {
  const send = vi.fn(async () => ({ id: 2n ** 60n, fee: NaN }));
  await rig.work({
    pay: (request, attempt) =>
      attempt.effect({ name: "pay", class: "irreversible", request, send }),
  });
  const handle = await rig.client.start("pay");
  await expect(handle.result()).rejects.toThrow(/happened.*receipt\.fee/);
  await rig.client.answer({ task: handle.id, step: "main" }, "retry");
  expect(await handle.result()).toEqual({ id: 2n ** 60n });
  expect(send).toHaveBeenCalledOnce();
});
