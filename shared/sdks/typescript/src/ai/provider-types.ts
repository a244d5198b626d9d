// The provider types of the installed AI SDK. Their names change with each major version.

import type { wrapLanguageModel } from "ai";

export type Model = ReturnType<typeof wrapLanguageModel>;
export type Request = Parameters<Model["doGenerate"]>[0];
export type Generated = Awaited<ReturnType<Model["doGenerate"]>>;
export type Streamed = Awaited<ReturnType<Model["doStream"]>>;
export type Part = Streamed["stream"] extends ReadableStream<infer Item> ? Item : never;
export type Usage = Generated["usage"];
