// The API's types, generated from its OpenAPI document.

import type { components } from "./schema.js";

/** Request and response types by name, such as `Schemas["TaskView"]`. */
export type Schemas = components["schemas"];
