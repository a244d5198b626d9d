// Tells the application's files from those of Node, installed packages and this SDK.

import type { Session } from "node:inspector";
import { createRequire } from "node:module";
import { internalsOf } from "../../functions/captures.js";

const LIBRARY = /^node:|[\\/]node_modules[\\/]/;
/** Does not match in a bundle, whose folder also has the application's files. */
const SDK_FOLDER = /^.*[\\/](?=ai[\\/]state[\\/]scripts\.[jt]s$)/;

const urls = new Map<string, string>();

export function isApplicationFile(script: string | undefined): boolean {
  const url = urlOf(script);
  if (url === "" || LIBRARY.test(url)) return false;
  const sdk = SDK_FOLDER.exec(urlOf(internalsOf(urlOf)?.script));
  return !sdk || !url.startsWith(sdk[0]);
}

/** Only the debugger lists scripts. */
function urlOf(script: string | undefined): string {
  if (script === undefined) return "";
  if (!urls.has(script)) {
    urls.set(script, "");
    withDebugger<{ scriptId: string; url: string }>("scriptParsed", (it) =>
      urls.set(it.scriptId, it.url),
    );
  }
  return urls.get(script) ?? "";
}

/** Makes the debugger report an event. It is off again before any other code runs. */
export function withDebugger<Event>(
  event: "scriptParsed" | "paused",
  listener: (event: Event, post: (method: string, parameters?: object) => void) => void,
): void {
  const session: Session = new (createRequire(process.execPath)("node:inspector").Session)();
  session.connect();
  try {
    session.on(`Debugger.${event}`, ({ params }) => listener(params, session.post.bind(session)));
    session.post("Debugger.enable");
    if (event === "paused") session.post("Runtime.evaluate", { expression: "debugger" });
  } finally {
    session.disconnect();
  }
}
