// A form generated from the JSON Schema of a flat object.

import {
  isUnsafeInteger,
  parseExact,
  stringifyExact,
} from "../../../../shared/sdks/typescript/src/exact-json";
import { words } from "../lib/text";

interface FieldSchema {
  type?: string;
  title?: string;
  description?: string;
  enum?: unknown[];
  minimum?: number;
  maximum?: number;
}

const TYPES = new Set(["string", "integer", "number", "boolean"]);

/** Returns a schema's fields, or undefined if it is too complex for a form. */
export function fieldsOf(schema: unknown): [string, FieldSchema][] | undefined {
  const { type, properties } = (schema ?? {}) as { type?: string; properties?: object };
  if (type !== "object" || !properties) return undefined;
  const fields = Object.entries(properties) as [string, FieldSchema][];
  const simple = fields.every(([, field]) => field.enum || TYPES.has(field.type ?? ""));
  return simple ? fields : undefined;
}

interface SchemaFormProps {
  schema: unknown;
  /** The object so far, as JSON. */
  text: string;
  onText: (text: string) => void;
}

export function SchemaForm({ schema, text, onText }: SchemaFormProps) {
  const required = (schema as { required?: string[] }).required ?? [];
  const values = text === "" ? {} : (parseExact(text) as Record<string, unknown>);
  const set = (name: string, value: unknown) => {
    const { [name]: _, ...others } = values;
    onText(stringifyExact(value === undefined ? others : { ...others, [name]: value }));
  };
  return (
    <>
      {fieldsOf(schema)?.map(([name, field]) => (
        <label key={name}>
          {field.title ?? words(name)}
          {field.description && <small> {field.description}</small>}
          <Field
            {...{ field, value: values[name], required: required.includes(name) }}
            onValue={(value) => set(name, value)}
          />
        </label>
      ))}
    </>
  );
}

interface FieldProps {
  field: FieldSchema;
  value: unknown;
  required: boolean;
  onValue: (value: unknown) => void;
}

function Field({ field, value, required, onValue }: FieldProps) {
  if (field.type === "boolean") {
    return (
      <input
        type="checkbox"
        checked={value === true}
        onInput={(event) => onValue(event.currentTarget.checked)}
      />
    );
  }
  if (field.enum) {
    const choices = field.enum;
    return (
      <select
        required={required}
        value={value === undefined ? "" : choices.indexOf(value)}
        onInput={({ currentTarget: { value } }) =>
          onValue(value === "" ? undefined : choices[Number(value)])
        }
      >
        <option value="" />
        {choices.map((choice, at) => (
          <option key={String(choice)} value={at}>
            {String(choice)}
          </option>
        ))}
      </select>
    );
  }
  const text = value === undefined ? "" : String(value);
  if (field.type === "string") {
    const set = (typed: string) => onValue(typed === "" ? undefined : typed);
    return (
      <input required={required} value={text} onInput={(event) => set(event.currentTarget.value)} />
    );
  }
  return (
    <input
      type="number"
      required={required}
      min={field.minimum}
      max={field.maximum}
      step={field.type === "number" ? "any" : 1}
      value={text}
      onInput={({ currentTarget: { value } }) => onValue(numberOf(value))}
    />
  );
}

function numberOf(text: string): number | bigint | undefined {
  if (text === "") return undefined;
  return isUnsafeInteger(text) ? BigInt(text) : Number(text);
}
