// Measures how fast the console opens and scrolls a function with 5,000 calls: `npm run bench`.
// `npm run bench -- URL` measures the page of an existing task instead.

import type { Browser } from "playwright-core";
import { launchChromium, VIEWPORT } from "./chromium";
import { Server } from "./server";
import { startWorker } from "./worker";

const CALLS = 5000;
const RUNS = 5;
const FRAMES = 300;
/** A fast flick: 6,000 pixels a second. */
const PIXELS_PER_FRAME = 100;

interface Milestones {
  firstRows?: number;
  allRows?: number;
}

/** Runs in the page. Records the frames in which the trace first has rows, and has all of them. */
function watchLoading(): void {
  const times: Milestones = {};
  Object.assign(window, { times });
  const check = () => {
    if (document.querySelector(".trace .bar")) times.firstRows ??= performance.now();
    if (document.querySelector(".trace[aria-busy=false]")) times.allRows = performance.now();
    else requestAnimationFrame(check);
  };
  check();
}

/** Runs in the page. Returns the interval between frames while it scrolls. */
async function scroll([frames, pixels]: readonly [number, number]): Promise<number[]> {
  const intervals = [];
  let last = await new Promise(requestAnimationFrame);
  for (let frame = 0; frame < frames; frame++) {
    scrollBy(0, pixels);
    const now = await new Promise(requestAnimationFrame);
    intervals.push(now - last);
    last = now;
  }
  return intervals;
}

function percentile(values: number[], share: number): number {
  const sorted = values.toSorted((one, other) => one - other);
  return Math.round((sorted[Math.floor((sorted.length - 1) * share)] ?? Number.NaN) * 10) / 10;
}

/** Opens the task with an empty browser cache. */
async function measure(browser: Browser, url: string, token: string) {
  const page = await browser.newPage({ viewport: VIEWPORT });
  const headers = { Authorization: `Bearer ${token}` };
  await page.request.post(url.replace(/\/tasks\/.*/, "/v1/session"), { headers });
  await page.addInitScript(watchLoading);
  await page.goto(url);
  await page.locator(".trace[aria-busy=false]").waitFor({ timeout: 120_000 });
  const session = await page.context().newCDPSession(page);
  await session.send("Performance.enable", { timeDomain: "threadTicks" });
  const cpuSeconds = async () => {
    const { metrics } = await session.send("Performance.getMetrics");
    return metrics.find(({ name }) => name === "TaskDuration")?.value ?? Number.NaN;
  };
  const before = await cpuSeconds();
  const intervals = await page.evaluate(scroll, [FRAMES, PIXELS_PER_FRAME] as const);
  const cpuMs = ((await cpuSeconds()) - before) * 1000;
  const { firstRows = Number.NaN, allRows = Number.NaN } = await page.evaluate<Milestones>("times");
  await page.close();
  return {
    "first rows (ms)": Math.round(firstRows),
    "all rows and events (ms)": Math.round(allRows),
    "frame p50 (ms)": percentile(intervals, 0.5),
    "frame p95 (ms)": percentile(intervals, 0.95),
    "CPU per frame (ms)": Math.round((cpuMs / FRAMES) * 10) / 10,
  };
}

async function report(url: string, token: string): Promise<void> {
  const browser = await launchChromium();
  try {
    for (let run = 0; run < RUNS; run++)
      console.log(JSON.stringify(await measure(browser, url, token)));
  } finally {
    await browser.close();
  }
}

async function runTask(server: Server): Promise<string> {
  const stopWorker = await startWorker(server, "benchmark.py");
  const id = await server.submit({ function: "long_run", input: { calls: CALLS } });
  let result = { status: "pending", state: "" };
  while (result.status === "pending") {
    result = await (await server.fetch(`/v1/tasks/${id}/result?wait_ms=30000`)).json();
  }
  await stopWorker();
  if (result.state !== "completed") throw new Error(`the task is ${result.state}`);
  return id;
}

const [, pageUrl] = process.argv;
if (pageUrl) await report(pageUrl, process.env.STANDFAST_TOKEN ?? "");
else {
  const server = await Server.start();
  try {
    await report(`${server.url}/tasks/${await runTask(server)}`, server.token);
  } finally {
    await server.stop();
  }
}
// With STANDFAST_TEST_DIST, Vite's preview server would keep the process alive.
process.exit();
