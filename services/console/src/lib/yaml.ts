// Parses YAML. A separate chunk, loaded when a YAML plan is submitted.

import { CORE_SCHEMA, defineScalarTag, intCoreTag, load } from "js-yaml";

/** Reads integers beyond the safe range of `number` as `bigint`. */
const exactInteger = defineScalarTag<number | bigint>(intCoreTag.tagName, {
  ...intCoreTag,
  resolve(source, isExplicit, tagName) {
    const value = intCoreTag.resolve(source, isExplicit, tagName);
    if (typeof value !== "number" || Number.isSafeInteger(value)) return value;
    const magnitude = BigInt(source.replace(/^[-+]/, ""));
    return value < 0 ? -magnitude : magnitude;
  },
});

export function parseYaml(text: string): unknown {
  return load(text, { schema: CORE_SCHEMA.withTags(exactInteger) });
}
