// Recognizes a provider's endpoints by the end of their paths, since gateways add prefixes.

import { type Api, CHAT, COMPACTION, EMBEDDINGS, MESSAGES, RESPONSES } from "./apis.js";

const ownLimit = () => 0;

const APIS: [path: RegExp, api: Api][] = [
  [/\/chat\/completions$/, CHAT],
  [/\/responses$/, RESPONSES],
  [/(?<!\/threads\/[^/]+)\/messages$/, MESSAGES],
  [/\/embeddings$/, EMBEDDINGS],
  [/\/responses\/compact$/, COMPACTION],
  [/\/moderations$/, { name: "moderation", conversation: "input", ownLimit }],
  [/\/responses\/input_tokens$/, { name: "input_tokens", conversation: "input", ownLimit }],
  [/\/messages\/count_tokens$/, { name: "count_tokens", conversation: "messages", ownLimit }],
];

/** A free request that calls no model, such as one that uploads a file. */
export const RESOURCE: Api = { name: "request", conversation: "input", ownLimit };

const FREE_WRITES =
  /\/(files|cancel|uploads(\/[^/]+\/\w+)?|conversations(\/[^/]+(\/items)?)?|vector_stores(\/.*)?)$/;

export function apiAt(method: string, { pathname }: URL): Api | undefined {
  return method === "POST" ? APIS.find(([path]) => path.test(pathname))?.[1] : undefined;
}

/** Whether a request that is not a model call is known to have no price of its own. */
export function isFree(method: string, { pathname }: URL): boolean {
  return method !== "POST" || FREE_WRITES.test(pathname);
}

/** Whether the response is a file, which may be large or binary. */
export function isDownload({ pathname }: URL): boolean {
  return /\/(content|results)$/.test(pathname);
}

/** A client may renew its token before any request. That is free, and must never be stored. */
export function isAuthentication({ pathname }: URL): boolean {
  return /\/oauth2?\/(.*\/)?token$/.test(pathname);
}
