// The protocol version that the SDK and the server exchange in every request and response.

import { ConfigurationError } from "../errors.js";

export const PROTOCOL_HEADER = "standfast-protocol";
export const PROTOCOL_VERSION = "1";

/** Not an `ApiError`, so that no caller blames the request's content. */
export class ProtocolMismatch extends ConfigurationError {}
