// Validates a task's input, with the same outcome on every replay.

import type { Snapshot } from "../codec.js";
import { EncodingError } from "../errors.js";
import { addedFields, checkDefaults, type Field } from "../values/defaults.js";
import { packExact } from "../values/pack.js";
import { replaceAt, type Schema, validate } from "../values/schema.js";
import type { CallSpec } from "./call.js";
import { activeTask, runOutsideTask, type TaskScope } from "./context.js";
import type { Contract } from "./definitions.js";
import { resultOf } from "./outputs.js";

/**
 * A schema may generate defaults or consult a database, and so behave differently on replay. The
 * journal therefore keeps the defaults, or the whole output of an asynchronous schema.
 */
export function parseTaskInput({ name, input: schema }: Contract, input: unknown): unknown {
  const scope = activeTask();
  if (!scope) return schema ? validate(schema, input, `${name}.input`) : input;
  const recorded = record(scope, "input.parsed");
  if (recorded) return recorded;
  if (!schema) return withDefaults(scope, input, input);
  return parseOnce(scope, schema, input, `${name}.input`);
}

async function parseOnce(
  scope: TaskScope,
  schema: Schema,
  input: unknown,
  name: string,
): Promise<unknown> {
  const parsing = runOutsideTask(() => validate(schema, input, name));
  const { execution } = scope;
  const isAsync = parsing instanceof Promise;
  const parsed = isAsync ? await execution.hold(() => parsing) : parsing;
  const isFirstRun = execution.received + execution.expected.size === 0;
  if (execution.isApproved && isFirstRun) {
    runOutsideTask(() => checkDefaults(name, schema, input, parsed));
  }
  if (!isAsync) return withDefaults(scope, input, parsed);
  return record(scope, "input.parsed", storable(parsed)) ?? withDefaults(scope, input, parsed);
}

function withDefaults(scope: TaskScope, input: unknown, parsed: unknown): unknown {
  const added = addedFields(input, parsed).filter(storable);
  const recorded = record(scope, "input.defaults", added.length > 0 ? storable(added) : undefined);
  const apply = (value: unknown, field: Field) => replaceAt(value, field.path, () => field.value);
  return recorded?.then((fields) => (fields as Field[]).reduce(apply, parsed)) ?? parsed;
}

/** An instance of a class cannot be recorded, so the schema has to create it again. */
function storable(value: unknown): Snapshot | undefined {
  try {
    return packExact(value, "input");
  } catch (error) {
    if (error instanceof EncodingError) return undefined;
    throw error;
  }
}

/** Returns the recorded value. Without one, records `args` unless the task is already past this point. */
function record(
  { execution, prefix }: TaskScope,
  name: string,
  args?: Snapshot,
): Promise<unknown> | undefined {
  const spec: CallSpec = {
    name,
    target: `value:${name}`,
    kind: "value",
    step: { args },
    read: resultOf,
  };
  return execution.optional(prefix, spec, args !== undefined);
}
