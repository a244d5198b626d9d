// A client's API calls, some of which can use its WebSocket connection.

import { ApiError, Unreachable } from "../errors.js";
import { type Call, Http, timeoutOf } from "../transport/http.js";
import { refuseInTask } from "./outside-tasks.js";
import { ClientSocket } from "./socket.js";

export class ClientHttp extends Http {
  private readonly socket = new ClientSocket();

  override async once<T>(call: Call, signal?: AbortSignal): Promise<T> {
    refuseInTask();
    const { message: type, body, onValue } = call;
    if (!type) return super.once(call, signal);
    const { headers, locator, socket } = this;
    const endpoint = await locator.endpoint();
    const request = { type, headers, body, timeoutMs: timeoutOf(call), signal, onValue };
    try {
      const response = await socket.request(endpoint, request);
      if (response) {
        this.noteSuccess();
        return response as T;
      }
    } catch (error) {
      if (error instanceof Unreachable) locator.invalidate();
      // A refused token is left to HTTP, which reads the endpoint again.
      if (!(error instanceof ApiError && error.status === 401)) throw error;
    }
    const response = await super.once<T>(call, signal);
    socket.noteRequest(endpoint);
    return response;
  }
}
