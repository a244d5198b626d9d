// The publisher against a real broker and scheduler.

import { type AddressInfo, connect, createServer, type Server, type Socket } from "node:net";
import * as amqplib from "amqplib";
import { afterAll, afterEach, beforeAll, expect, test } from "vitest";
import { AmqpPublisher, type AmqpPublisherOptions } from "../src/amqp.js";
import {
  ApiError,
  actingFor,
  type Plan,
  ResultTimeout,
  TaskCancelled,
  Unreachable,
} from "../src/index.js";
import { AMQP, Installation } from "./installation.js";

const installation = new Installation();
let ends: (() => Promise<unknown>)[] = [];

beforeAll(() => installation.start());
afterAll(() => installation.stop());

afterEach(async () => {
  await Promise.all(ends.map((end) => end()));
  ends = [];
});

function publisher(more: Partial<AmqpPublisherOptions> = {}): AmqpPublisher {
  const made = new AmqpPublisher({ url: AMQP, exchange: installation.prefix, ...more });
  ends.push(() => made.close());
  return made;
}

/** A task that waits for a signal. */
const waits: Plan = {
  kind: "test",
  steps: [{ id: "paid", uses: "signal", with: { name: "paid" } }],
};

/** Submits the plan again until its task is in a state. */
async function reaches(broker: AmqpPublisher, key: string, state: string): Promise<void> {
  while ((await broker.submit(waits, key)).state !== state);
}

/** A queue that nobody reads; gives the exchange before it, and a function that empties it. */
async function unreadQueue() {
  const connection = await amqplib.connect(AMQP);
  const channel = await connection.createChannel();
  const exchange = `${installation.prefix}.control`;
  const { queue } = await channel.assertQueue("", { exclusive: true });
  await channel.bindQueue(queue, exchange, "");
  ends.push(async () => {
    await channel.deleteQueue(queue);
    await connection.close();
  });
  const read = async () => {
    const found = [];
    for (let next = await channel.get(queue); next; next = await channel.get(queue)) {
      found.push(next);
    }
    return found;
  };
  return { exchange, read };
}

/** Lets a server listen until the test ends; gives its address, with the user and host of the broker. */
async function listen(server: Server): Promise<string> {
  await new Promise<void>((ready) => server.listen(0, "127.0.0.1", ready));
  ends.push(() => new Promise((closed) => server.close(closed)));
  const url = new URL(AMQP);
  url.host = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  return url.href;
}

/** Stands between a publisher and the broker. */
class Cable {
  /** Is called before something from the broker is passed on. */
  heard = () => {};
  private readonly sockets = new Set<Socket>();

  /** Lays it; gives the address of its near end. */
  lay(): Promise<string> {
    const { hostname, port } = new URL(AMQP);
    const server = createServer((near) => {
      const far = connect(Number(port) || 5672, hostname);
      for (const socket of [near, far]) {
        this.sockets.add(socket);
        socket.on("error", () => {}).on("close", () => near.destroy() && far.destroy());
      }
      near.pipe(far).on("data", () => this.heard());
      far.pipe(near);
    });
    return listen(server);
  }

  cut(): void {
    for (const socket of this.sockets) socket.destroy();
    this.sockets.clear();
  }
}

test("a data source is announced", async () => {
  const announced = await publisher().announceSource("prices", "v2");
  expect(announced).toMatchObject({ name: "prices", version: "v2" });
});

test("a plan, a signal and a stop are answered, and a repeat is the same task", async () => {
  const broker = publisher();
  const task = await broker.submit(waits, "order-1");
  expect(task).toMatchObject({ created: true, state: "queued" });
  expect(await broker.submit(waits, "order-1")).toMatchObject({ id: task.id, created: false });
  const paid = { task: task.id, payload: { cents: 5 } };
  expect(await broker.signal("paid", paid)).toEqual({ tasks: [task.id] });
  await reaches(broker, "order-1", "completed");
  const [one, other] = await Promise.all([broker.submit(waits), broker.submit(waits)]);
  expect(one.id).not.toBe(other.id);
  expect(await broker.stop(one.id, { reason: "enough" })).toMatchObject({ id: one.id });
});

test("what is published without waiting is done all the same", async () => {
  const broker = publisher();
  await broker.publish("submit", waits, "order-2");
  const { id } = await broker.submit(waits, "order-2");
  await broker.publish("stop", { task: id });
  await reaches(broker, "order-2", "cancelled");
});

test("what is refused is thrown with its faults", async () => {
  const refused = publisher().submit({ kind: "x", steps: [{ id: "n" } as never] });
  const error = (await refused.catch((error) => error)) as ApiError;
  expect(error).toBeInstanceOf(ApiError);
  expect([error.type, error.errors[0]?.pointer]).toEqual(["invalid_plan", "/steps/0/uses"]);
});

test("a token says who publishes", async () => {
  const token = await installation.token("--role", "publisher", "--principal", "shop");
  const { id } = await publisher({ token }).submit(waits);
  await expect(publisher().stop(id)).rejects.toMatchObject({ type: "not_found" });
  await expect(publisher({ token }).stop(id)).resolves.toMatchObject({ id });
  const unknown = publisher({ token: "sf_unknown" }).submit(waits);
  await expect(unknown).rejects.toMatchObject({ type: "unauthorized" });
});

test("a lost connection costs no message, and no reply", async () => {
  const cable = new Cable();
  const broker = publisher({ url: await cable.lay() });
  const { id } = await broker.submit(waits, "order-3");
  cable.cut();
  expect(await broker.submit(waits, "order-3")).toMatchObject({ id });
  let cuts = 0;
  cable.heard = () => {
    if (cuts++ < 2) cable.cut(); // the broker has the message, and its confirm is lost
  };
  expect(await broker.submit(waits, "order-3")).toMatchObject({ id });
  expect(cuts).toBeGreaterThan(2);
});

test("a result arrives across a lost connection, and again for a repeated key", async () => {
  const cable = new Cable();
  const [broker, other] = [publisher({ url: await cable.lay() }), publisher()];
  const key = "müller-5";
  await expect(broker.callPlan(waits, { key, timeoutMs: 100 })).rejects.toThrow(ResultTimeout);
  const result = broker.callPlan(waits, { key });
  const { id } = await broker.submit(waits, key);
  cable.cut();
  await other.signal("paid", { task: id, payload: 2n ** 60n });
  expect([await result, await other.callPlan(waits, { key })]).toEqual([2n ** 60n, 2n ** 60n]);
});

test("a call is rejected if its task is invalid or cancelled, or its publisher closes", async () => {
  const broker = publisher();
  await expect(broker.call("no name")).rejects.toMatchObject({ type: "invalid_plan" });
  const options = { waitForHandlers: true, deadline: JSON.parse('{"in": "1s", "then": "stop"}') };
  await expect(broker.call("later", {}, options)).rejects.toThrow(TaskCancelled);
  await Promise.all([expect(broker.callPlan(waits)).rejects.toThrow(/closed/), broker.close()]);
});

test("an unknown virtual host fails without retries", async () => {
  const url = new URL(`/${installation.prefix}`, AMQP).href;
  await expect(publisher({ url }).submit(waits)).rejects.toThrow(/virtual host "test-/);
});

test("a message outlives the broker, and is sent again under its own id", async () => {
  const cable = new Cable();
  const { exchange, read } = await unreadQueue();
  const broker = publisher({ url: await cable.lay(), exchange });
  await broker.publish("signal", { name: "paid" });
  const [{ content, fields, properties }] = (await read()) as [amqplib.GetMessage];
  expect(JSON.parse(String(content))).toEqual({ name: "paid" });
  expect([fields.routingKey, properties.deliveryMode]).toEqual(["signal", 2]);
  cable.heard = () => {
    cable.heard = () => {};
    cable.cut(); // the broker has the message, and its confirm is lost
  };
  await broker.publish("submit", waits);
  const [one, other] = (await read()).map(({ properties }) => properties.messageId);
  expect([one, one === other]).toEqual([expect.stringMatching(/^ts-/), true]);
  const hasty = publisher({ exchange, patienceMs: 100 }).submit(waits, "order-4");
  await expect(hasty).rejects.toThrow(/has message order-4, but no reply/);
});

test("a message that nobody takes is an error at once", async () => {
  const nobody = publisher({ exchange: `${installation.prefix}.control` });
  await expect(nobody.submit(waits)).rejects.toThrow(/has a scheduler started/);
  const missing = publisher({ exchange: `${installation.prefix}.missing` });
  await expect(missing.submit(waits)).rejects.toThrow(/NOT_FOUND/);
  expect(() => publisher({ url: "http://ana:secret@host" })).toThrow(/expected a broker URL/);
});

test("a broker that is away is tried again, and one that refuses is not", async () => {
  const silent = createServer((socket) => socket.destroy());
  const away = publisher({ url: await listen(silent), patienceMs: 500 });
  await expect(away.submit(waits)).rejects.toBeInstanceOf(Unreachable);
  const refusing = publisher({ url: await listen(brokerThatRefuses()) });
  await expect(refusing.submit(waits)).rejects.toThrow(/ACCESS_REFUSED/);
  const closed = publisher();
  await closed.close();
  await expect(closed.submit(waits)).rejects.toThrow(/closed/);
});

/** Answers a login as RabbitMQ does when the password is wrong. */
function brokerThatRefuses(): Server {
  const frame = (method: number, body: string) => {
    const head = Buffer.from([1, 0, 0, 0, 0, 0, body.length + 4, 0, 10, 0, method]);
    return Buffer.concat([head, Buffer.from(`${body}\xce`, "latin1")]);
  };
  const start = "\0\x09\0\0\0\0\0\0\0\x05PLAIN\0\0\0\x05en_US";
  const why = "ACCESS_REFUSED - Login was refused";
  const close = `\x01\x93${String.fromCharCode(why.length)}${why}\0\0\0\0`;
  return createServer((socket) => {
    const answers = [frame(10, start), frame(50, close)];
    socket.on("error", () => {}).on("data", () => socket.write(answers.shift() ?? ""));
  });
}

test("a signal waits for its receiver, or starts it", async () => {
  const broker = publisher();
  const early = { key: 17, payload: 5, id: 1, keep: 60_000 };
  await broker.publish("signal", { name: "paid", key: 17, payload: 5, keep: 60_000 }, "1");
  const steps = [{ id: "paid", uses: "signal", with: { name: "paid", key: "17" } }];
  expect(await broker.callPlan({ kind: "test", steps })).toBe(5);
  expect(await broker.signal("paid", early)).toMatchObject({ number: 1, duplicate: true });
  const first = await broker.signal("other", { key: 18, start: waits });
  const second = await broker.signal("paid", { key: 18, start: waits });
  expect([first.started, second.started, second.tasks]).toEqual([true, undefined, first.tasks]);
  const foreign = await broker.signal("paid", { key: 19, keep: "1h", to: "service:shop" });
  expect(foreign.status).toBe("waiting");
});

test("each tenant has its own keys", async () => {
  const roles = ["--role", "publisher", "--role", "delegate"];
  const token = await installation.token("--principal", "service:tenants", ...roles);
  const broker = publisher({ token });
  const submit = (tenant: number) => actingFor({ tenant }, () => broker.submit(waits, "order"));
  const [one, two] = await Promise.all([submit(1), submit(2)]);
  expect(one.id).not.toBe(two.id);
  expect((await publisher({ token, tenant: 2 }).submit(waits, "order")).id).toBe(two.id);
});
