// The protocol version that the SDK and the server exchange in every request and response.

import type { IncomingMessage } from "node:http";
import { ConfigurationError } from "../errors.js";

export const PROTOCOL_HEADER = "standfast-protocol";
export const PROTOCOL_VERSION = "1";

/** Those of the API. A successful response of another type, without the header, is a proxy's. */
const MEDIA_TYPES = /^(application\/(json|x-ndjson|octet-stream)|text\/event-stream)/;

/** Not an `ApiError`, so that no caller blames the request's content. */
export class ProtocolMismatch extends ConfigurationError {}

/** Checks the head of a response. A server with another version refuses the request itself. */
export function olderServerError(origin: URL, response: IncomingMessage): Error | undefined {
  const { statusCode = 0, headers } = response;
  const isApi = statusCode === 204 || MEDIA_TYPES.test(headers["content-type"] ?? "");
  if (statusCode >= 300 || !isApi || PROTOCOL_HEADER in headers) return undefined;
  return new ProtocolMismatch(
    `the server at ${origin.origin} is older than this SDK, because it sent no ` +
      "Standfast-Protocol header; upgrade the server first",
  );
}
