// Notices the requests to models that a task's own code sends without an adapter.
//
// An adapter sends its requests in steps. This watches Node's `fetch`, so it needs neither an
// import of `standfast/ai` nor the AI SDK's telemetry.

import { subscribe } from "node:diagnostics_channel";
import { shared } from "../copies.js";
import { activeTask, misuse } from "./context.js";

const CLIENTS = [
  {
    userAgent: /\bai-sdk[-/]provider-utils\//,
    path: /./,
    advice: "pass the model to durable({ model, tools }) from standfast/ai",
  },
  {
    userAgent: /(OpenAI|Anthropic)\w*\/JS\b/,
    path: /\/(completions|responses|messages|embeddings|generations)(\?|$)/,
    advice: "give the client `fetch: durableFetch()` from standfast/fetch",
  },
];

interface Request {
  method: string;
  path: string;
  headers: string | string[];
  /** Rejects the request before it is sent. Undici 8 has renamed it. */
  onError?(error: Error): void;
  onResponseError?(error: Error): void;
}

export function watchModelRequests(): void {
  shared("model requests", () =>
    subscribe("undici:request:create", (event) => check((event as { request: Request }).request)),
  );
}

function check(request: Request): void {
  const execution = activeTask()?.execution;
  if (!execution || request.method !== "POST") return;
  const { headers, path } = request;
  const client = CLIENTS.find((it) => it.userAgent.test(String(headers)) && it.path.test(path));
  // A task that has already passed this point continues.
  if (!client || execution.wasPassed || execution.cleanup) return;
  const error = misuse(
    "a model was called without being durable, so no budget or approval applies and every " +
      `replay would ask it again; ${client.advice}, or call it in a step`,
  );
  (request.onResponseError ?? request.onError)?.call(request, execution.refuse(error));
}
