// The provider types of the installed AI SDK. Their names change with each major version.

import type { ModelMessage, Tool, wrapLanguageModel } from "ai";

export type Model = ReturnType<typeof wrapLanguageModel>;
export type Request = Parameters<Model["doGenerate"]>[0];
export type Generated = Awaited<ReturnType<Model["doGenerate"]>>;
export type Streamed = Awaited<ReturnType<Model["doStream"]>>;
export type Part = Streamed["stream"] extends ReadableStream<infer Item> ? Item : never;

/** The second argument of a tool's functions. */
export interface CallContext {
  toolCallId: string;
  messages?: ModelMessage[];
  abortSignal?: AbortSignal | undefined;
  /** The application's context in AI SDK 6, and in AI SDK 7. */
  experimental_context?: unknown;
  context?: unknown;
}

export type ApprovalCheck = (
  input: unknown,
  context: CallContext,
) => boolean | PromiseLike<boolean>;

export type ExecutableTool = Pick<Tool, "inputSchema" | "toModelOutput"> & {
  execute(input: unknown, context: CallContext): unknown;
  onInputAvailable?(context: CallContext): unknown;
  needsApproval?: boolean | ApprovalCheck;
  /** In AI SDK 7, a local caller runs other tools from code that the model writes. */
  experimental_toolCaller?: { type: string; bind?(tools: object): object };
};
