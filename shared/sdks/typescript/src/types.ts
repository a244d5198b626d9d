// The API's types, generated from its OpenAPI document.

import type { components } from "./schema.js";

/** Request and response types by name, such as `Schemas["TaskView"]`. */
export type Schemas = components["schemas"] & {
  /** The part of `MessageResponse` that every signal has. */
  SignalResponse: Pick<components["schemas"]["MessageResponse"], "tasks">;
};
