// Launches the browser for tests and benchmarks.

import { type Browser, chromium } from "playwright-core";

export const VIEWPORT = { width: 1440, height: 900 };

export function launchChromium(): Promise<Browser> {
  const executablePath = process.env.STANDFAST_TEST_CHROMIUM ?? "/usr/bin/chromium";
  // In containers the tests run as root, where Chromium has no sandbox of its own.
  return chromium.launch({ executablePath, args: ["--no-sandbox"] });
}
