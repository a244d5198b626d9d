// Renders a scripted reply for Chat Completions, Responses and Anthropic Messages.

// biome-ignore lint/suspicious/noExplicitAny: tests read and build the JSON of three APIs
export type Json = any;

export interface Message {
  role: string;
  content: string;
}

export interface Answer {
  id: string;
  model: string;
  texts: string[];
  reasoning: string | undefined;
  calls: { id: string; name: string; json: string }[];
  items: Json[];
  outputTokens: number;
  isAtLimit: boolean;
  usage: object | null | undefined;
  fields: object | undefined;
}

export interface Format {
  /** Returns a request's conversation in the form of Chat Completions. */
  messages(request: Json): Message[];
  /** A stream consists of `events` and then `ending`. */
  render(answer: Answer): { body: Json; events: Json[]; ending: Json[] };
}

const CREATED = 1_700_000_000;
const INPUT_TOKENS = 100;

function halves(text: string): string[] {
  const characters = [...text];
  return [characters.splice(0, characters.length / 2).join(""), characters.join("")];
}

function textOf(content: Json): string {
  return Array.isArray(content) ? content.map((it) => it.text ?? "").join("") : (content ?? "");
}

function usageOf({ usage, outputTokens }: Answer, input: string, output: string): Json {
  return usage === null ? null : { [input]: INPUT_TOKENS, [output]: outputTokens, ...usage };
}

const chat: Format = {
  messages: ({ messages }) => messages,
  render(answer) {
    const { id, model, texts, reasoning: reasoning_content, calls, isAtLimit, fields } = answer;
    const head = { id: `reply_${id}`, created: CREATED, model, ...fields };
    const usage = usageOf(answer, "prompt_tokens", "completion_tokens");
    const finish_reason = isAtLimit ? "length" : calls.length > 0 ? "tool_calls" : "stop";
    const call = ({ id, name, json }: Answer["calls"][number]) => ({
      id,
      type: "function",
      function: { name, arguments: json },
    });
    const start = { role: "assistant", reasoning_content };
    const tool_calls = calls.length > 0 ? calls.map(call) : undefined;
    const message = { ...start, content: texts.join(""), tool_calls };
    const callDeltas = calls.flatMap((it, index) => [
      { index, ...call({ ...it, json: "" }) },
      ...halves(it.json).map((half) => ({ index, function: { arguments: half } })),
    ]);
    const deltas = [
      start,
      ...texts.map((content) => ({ content })),
      ...callDeltas.map((it) => ({ tool_calls: [it] })),
    ];
    const choice = (more: object) => ({ ...head, choices: [{ index: 0, ...more }] });
    return {
      body: { ...choice({ message, finish_reason }), usage },
      events: deltas.map((delta) => choice({ delta })),
      ending: [choice({ delta: {}, finish_reason }), { ...head, choices: [], usage }, "[DONE]"],
    };
  },
};

const responses: Format = {
  messages({ input, instructions }) {
    const messages: Message[] = instructions ? [{ role: "system", content: instructions }] : [];
    for (const item of typeof input === "string" ? [{ role: "user", content: input }] : input) {
      const role = item.role ?? (/_(output|response)$/.test(item.type) ? "tool" : "assistant");
      if (role === "assistant" && messages.at(-1)?.role === role) continue;
      messages.push({ role, content: textOf(item.content ?? item.output) });
    }
    return messages;
  },
  render(answer) {
    const { id, model, isAtLimit, fields } = answer;
    const head = { id: `resp_${id}`, object: "response", created_at: CREATED, model, ...fields };
    const output = outputItems(answer);
    const status = isAtLimit ? "incomplete" : "completed";
    const incomplete_details = isAtLimit ? { reason: "max_output_tokens" } : null;
    const usage = usageOf(answer, "input_tokens", "output_tokens");
    const body = { ...head, status, incomplete_details, output, usage };
    const events = [
      { type: "created", response: { ...head, status: "in_progress", output: [] } },
      ...output.flatMap((item, output_index) =>
        itemEvents(item, answer.texts).map((it) => ({ ...it, item_id: item.id, output_index })),
      ),
      { type: status, response: body },
    ].map((it, sequence_number) => ({ ...it, type: `response.${it.type}`, sequence_number }));
    return { body, events: events.slice(0, -1), ending: events.slice(-1) };
  },
};

function outputItems({ id, items, reasoning, texts, calls }: Answer): Json[] {
  const status = "completed";
  const summary = [{ type: "summary_text", text: reasoning }];
  const content = [{ type: "output_text", text: texts.join(""), annotations: [] }];
  return [
    ...items,
    reasoning && { type: "reasoning", id: `rs_${id}`, summary },
    texts.length > 0 && { type: "message", id: `msg_${id}`, role: "assistant", status, content },
    ...calls.map(({ id, name, json }) => ({
      ...{ type: "function_call", id: `fc_${id}`, call_id: id },
      ...{ name, arguments: json, status },
    })),
  ].filter(Boolean);
}

function itemEvents(item: Json, texts: string[]): Json[] {
  const around = (empty: object, events: object[], index = {}) => [
    { type: "output_item.added", item: { ...item, ...empty } },
    ...events.map((it) => ({ ...it, ...index })),
    { type: "output_item.done", item },
  ];
  const text = (partName: string, name: string, part: Json, deltas: string[]) => [
    { type: `${partName}.added`, part: { ...part, text: "" } },
    ...deltas.map((delta) => ({ type: `${name}.delta`, delta })),
    { type: `${name}.done`, text: part.text },
    { type: `${partName}.done`, part },
  ];
  if (item.type === "message") {
    const events = text("content_part", "output_text", item.content[0], texts);
    return around({ content: [] }, events, { content_index: 0 });
  }
  if (item.summary?.length) {
    const [part] = item.summary;
    const events = text("reasoning_summary_part", "reasoning_summary_text", part, [part.text]);
    return around({ summary: [] }, events, { summary_index: 0 });
  }
  if (item.type !== "function_call") return around({}, []);
  return around({ arguments: "" }, [
    ...halves(item.arguments).map((delta) => ({ type: "function_call_arguments.delta", delta })),
    { type: "function_call_arguments.done", arguments: item.arguments },
  ]);
}

const messages: Format = {
  messages({ system, messages }) {
    const all = system ? [{ role: "system", content: system }, ...messages] : messages;
    return all.flatMap(({ role, content }: Json) => {
      const results = [content].flat().filter((it) => it.type === "tool_result");
      const own = results.length === content.length ? [] : [{ role, content: textOf(content) }];
      return [...results.map((it) => ({ role: "tool", content: textOf(it.content) })), ...own];
    });
  },
  render(answer) {
    const { id, model, texts, reasoning, calls, items, isAtLimit, fields } = answer;
    const content = [
      ...items,
      reasoning && { type: "thinking", thinking: reasoning, signature: "signed" },
      texts.length > 0 && { type: "text", text: texts.join("") },
      ...calls.map(({ json, ...call }) => ({ type: "tool_use", ...call, input: JSON.parse(json) })),
    ].filter(Boolean);
    const stop_reason = isAtLimit ? "max_tokens" : calls.length > 0 ? "tool_use" : "end_turn";
    const delta = { stop_reason, stop_sequence: null, ...fields };
    const usage = usageOf(answer, "input_tokens", "output_tokens");
    const head = { id: `msg_${id}`, type: "message", role: "assistant", model };
    const message = { ...head, content: [], usage: usage && { ...usage, output_tokens: 1 } };
    const blocks = content.flatMap((block, index) =>
      blockEvents(block, texts).map((it) => ({ ...it, index })),
    );
    const { output_tokens, server_tool_use } = usage ?? {};
    return {
      body: { ...head, content, usage, ...delta },
      events: [{ type: "message_start", message }, ...blocks],
      ending: [
        { type: "message_delta", delta, usage: { output_tokens, server_tool_use } },
        { type: "message_stop" },
      ],
    };
  },
};

function blockEvents(block: Json, texts: string[]): Json[] {
  const { type, thinking, signature, input } = block;
  const around = (empty: object, ...deltas: object[]) => [
    { type: "content_block_start", content_block: { ...block, ...empty } },
    ...deltas.map((delta) => ({ type: "content_block_delta", delta })),
    { type: "content_block_stop" },
  ];
  if (type === "text") {
    return around({ text: "" }, ...texts.map((text) => ({ type: "text_delta", text })));
  }
  if (type === "thinking") {
    const signed = { type: "signature_delta", signature };
    return around({ thinking: "", signature: "" }, { type: "thinking_delta", thinking }, signed);
  }
  if (!input) return around({});
  const delta = (partial_json: string) => ({ type: "input_json_delta", partial_json });
  return around({ input: {} }, ...halves(JSON.stringify(input)).map(delta));
}

/** By the last segment of the path. */
export const FORMATS: Record<string, Format> = { completions: chat, responses, messages };
