// One HTTP exchange. Uses `node:http`, which needs a fraction of the CPU time of `fetch`.

import { createReadStream, createWriteStream } from "node:fs";
import * as http from "node:http";
import * as https from "node:https";
import { eventDataParser } from "../sse.js";
import { olderServerError, PROTOCOL_HEADER } from "./protocol.js";

/** Idle connections are closed before servers and proxies typically close them. */
export const IDLE_MS = 4000;
const POOL = { keepAlive: true, timeout: IDLE_MS };
/** Bounds the connections per server that a burst of short requests opens. */
const BOUNDED_POOL = { ...POOL, maxSockets: 64 };
// Long requests have their own pool, so they never delay others. These agents use no proxy.
const HTTP = { short: new http.Agent(BOUNDED_POOL), long: new http.Agent(POOL) };
const HTTPS = { short: new https.Agent(BOUNDED_POOL), long: new https.Agent(POOL) };

/** A larger body is sent only after the server has accepted its size. */
const UNANNOUNCED_BYTES_MAX = 1 << 20;
/** How long to wait for that, since some proxies never send `100 Continue`. */
const CONTINUE_MS = 1000;

export interface Request {
  method: string;
  /** The absolute path and query, sent without normalization. */
  path: string;
  headers?: Record<string, string>;
  body?: Uint8Array | undefined;
  /** A file to send instead of `body`. */
  upload?: { path: string; size: number } | undefined;
  /** A file that receives a 200 response. */
  saveTo?: string | undefined;
  /** The longest time without any traffic. */
  timeoutMs: number;
  /** Omits `Expect: 100-continue`, for a proxy that rejects it. */
  skipExpect?: boolean;
  isLong?: boolean;
  signal?: AbortSignal | undefined;
  /** Receives the lines of a 200 response as they arrive. */
  onLine?: ((line: string) => void) | undefined;
  /** Receives a 200 response of server-sent events. */
  events?: EventReader | undefined;
}

interface EventReader {
  onOpen(): void;
  onEvent(data: string): void;
}

export interface Response {
  status: number;
  location: string | undefined;
  body: Uint8Array;
}

/** A local file could not be read or written. Unlike a network error, this is not retried. */
export class FileError extends Error {
  constructor(cause: Error) {
    super(cause.message, { cause });
  }
}

export function exchange(origin: URL, request: Request): Promise<Response> {
  const { method, path, headers, timeoutMs: timeout, signal, onLine } = request;
  const isTls = origin.protocol === "https:";
  const agent = (isTls ? HTTPS : HTTP)[request.isLong ? "long" : "short"];
  const host = origin.hostname.replace(/^\[|\]$/g, "");
  const options = { host, port: origin.port, method, path, headers, agent, timeout };
  return new Promise((resolve, reject) => {
    signal?.throwIfAborted();
    const outgoing = (isTls ? https : http).request(options, (incoming) => {
      const mismatch = headers?.[PROTOCOL_HEADER] && olderServerError(origin, incoming);
      if (mismatch) return fail(mismatch);
      const status = incoming.statusCode ?? 0;
      const chunks: Buffer[] = [];
      if (request.saveTo && status === 200) {
        const response = { status, location: undefined, body: Buffer.alloc(0) };
        save(incoming, request.saveTo).then(() => resolve(response), fail);
        return;
      }
      if (onLine && status === 200) readLines(incoming, onLine, fail);
      else if (request.events && status === 200) readEvents(incoming, request.events, fail);
      else incoming.on("data", (chunk) => chunks.push(chunk));
      incoming.on("error", reject).on("end", () => {
        if (!outgoing.writableFinished) outgoing.destroy(); // rejected before the body was sent
        resolve({ status, location: incoming.headers.location, body: Buffer.concat(chunks) });
      });
    });
    const fail = (error: unknown) => {
      reject(error);
      outgoing.destroy();
    };
    if (signal) {
      const abort = () => fail(signal.reason);
      signal.addEventListener("abort", abort);
      outgoing.on("close", () => signal.removeEventListener("abort", abort));
    }
    outgoing.on("timeout", () => fail(new Error(`no response within ${timeout / 1000} s`)));
    outgoing.on("error", reject).on("socket", (socket) => {
      // After an early response, a write can fail while Node.js has no listener on the socket.
      if (!socket.listeners("error").includes(ignore)) socket.on("error", ignore);
    });
    const { body, upload } = request;
    const size = upload?.size ?? body?.length ?? 0;
    const send = () => (upload ? sendFile(outgoing, upload.path, fail) : outgoing.end(body));
    if (upload) outgoing.setHeader("Content-Length", size);
    if (size > UNANNOUNCED_BYTES_MAX && !request.skipExpect) sendLarge(outgoing, size, send);
    else send();
  });
}

function ignore(): void {}

/** A server that rejects a body during its upload resets the connection, which loses the 413. */
function sendLarge(outgoing: http.ClientRequest, size: number, sendBody: () => void): void {
  let isSent = false;
  const send = () => {
    if (!isSent) sendBody();
    isSent = true;
  };
  const timer = setTimeout(send, CONTINUE_MS);
  const cancel = () => clearTimeout(timer);
  outgoing.on("continue", send).on("response", cancel).on("close", cancel);
  outgoing.setHeader("Content-Length", size).setHeader("Expect", "100-continue");
  outgoing.flushHeaders();
}

function sendFile(outgoing: http.ClientRequest, path: string, fail: (error: Error) => void): void {
  const file = createReadStream(path).on("error", (error) => fail(new FileError(error)));
  file.pipe(outgoing).on("close", () => file.destroy());
}

function save(incoming: http.IncomingMessage, path: string): Promise<void> {
  return new Promise((resolve, reject) => {
    if (incoming.headers["content-type"] !== "application/octet-stream") {
      throw new Error("the response is not a file");
    }
    const file = createWriteStream(path).on("error", (error) => reject(new FileError(error)));
    incoming.on("error", (error) => {
      reject(error);
      file.destroy();
    });
    incoming.pipe(file).on("close", resolve);
  });
}

function readEvents(
  incoming: http.IncomingMessage,
  { onOpen, onEvent }: EventReader,
  fail: (error: unknown) => void,
): void {
  if (!incoming.headers["content-type"]?.startsWith("text/event-stream")) {
    fail(new Error("the response is not an event stream"));
    return;
  }
  onOpen();
  const parse = eventDataParser();
  incoming.setEncoding("utf8").on("data", (text: string) => parse(text).forEach(onEvent));
}

function readLines(
  incoming: http.IncomingMessage,
  onLine: (line: string) => void,
  fail: (error: unknown) => void,
): void {
  let partial = "";
  const read = (text: string) => {
    const lines = text.split("\n");
    lines[0] = partial + lines[0];
    partial = lines.pop() ?? "";
    try {
      for (const line of lines) if (line !== "") onLine(line);
    } catch (error) {
      fail(error);
    }
  };
  incoming.setEncoding("utf8").on("data", read);
  incoming.on("end", () => read("\n"));
}
