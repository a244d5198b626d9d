// The agents of the differential suite. Each has at most five steps, as each step costs a process.

import type { Cases } from "../../differential/case.js";
import { AI_SDK_VERSION } from "../versions.js";
import { generation } from "./generation.js";
import { handoffs } from "./handoffs.js";
import { state } from "./state.js";
import { toolUse } from "./tool-use.js";
import { version7 } from "./version-7.js";

export const cases: Cases = {
  ...generation,
  ...toolUse,
  ...state,
  ...handoffs,
  ...(AI_SDK_VERSION === 7 && version7),
};
