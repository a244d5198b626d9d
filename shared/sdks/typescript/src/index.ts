// The Standfast SDK: define durable functions, start tasks and run workers.

export { App, type AppOptions, type MethodDecorator } from "./app.js";
export { Client, type ClientOptions, type LogOptions } from "./client/client.js";
export type {
  CancelOptions,
  Held,
  SignalOptions,
  StartedTask,
  StartingTask,
  TaskHandle,
} from "./client/handle.js";
export type { Key, SendSignalOptions } from "./client/messages.js";
export type { Published, WatchOptions } from "./client/published.js";
export type { StreamEvent, StreamOptions } from "./client/stream.js";
export type {
  ApprovalLinkOptions,
  Capability,
  TaskTokenOptions,
  TokenOptions,
} from "./client/tokens.js";
export type { ResultOptions } from "./client/waiting.js";
export type { Decoded, Exact } from "./codec.js";
export type { Conversation, SendOptions } from "./conversations/conversation.js";
export type { ConversationOptions, TurnContext, TurnOptions } from "./conversations/definition.js";
export type { ConversationEvent, ConversationStreamOptions } from "./conversations/mailbox.js";
export { conversationKey, newMessages } from "./conversations/running-turn.js";
export type { StartingTurn, Turn } from "./conversations/turn.js";
export * from "./errors.js";
export type {
  ConcurrencyLimit,
  Debounce,
  DelayedStart,
  RateLimit,
  ScheduleDefinition,
  ScheduleOptions,
  Singleton,
  SingletonMode,
  TriggerDefinition,
  TriggerSignal,
  TriggerWebhook,
} from "./flow.js";
export { propose } from "./functions/acceptance.js";
export type { CacheLimits } from "./functions/cache.js";
export { type Callback, type CallbackOptions, callback } from "./functions/callback-urls.js";
export { continueAsNew } from "./functions/children.js";
export { currentAttempt, isReplaying } from "./functions/context.js";
export type {
  AcceptanceOptions,
  Cancellable,
  ChildOptions,
  InlineOptions,
  StartOrSignalOptions,
  StepDefinitionOptions,
  StepFunction,
  StepOptions,
  TaskContext,
  TaskDefinitionOptions,
  TaskFunction,
  TaskOptions,
  TaskStartOptions,
  ValueOptions,
} from "./functions/definitions.js";
export { directly, inTask } from "./functions/direct-calls.js";
export type { CallInfo, Middleware } from "./functions/middleware.js";
export {
  type CheckpointOptions,
  checkpoint,
  type Duration,
  now,
  patched,
  random,
  requestInput,
  scope,
  sleep,
  sleepUntil,
  uuid,
  type WaitOptions,
  waitForSignal,
} from "./functions/operations.js";
export { unrecorded } from "./functions/own-data/ownership.js";
export type { Journal, JournalEntry } from "./functions/protocol.js";
export { publish, setLabels } from "./functions/publish.js";
export { type Branch, race, timeout } from "./functions/race.js";
export { call, runStep } from "./functions/steps.js";
export { defineHandler, type Handler, type HandlerDefinition } from "./handler.js";
export type { ApprovalTerms, FunctionPlan, LeaseTerms, Plan, StartOptions, Step } from "./plan.js";
export { type ActingOptions, actingFor, currentTenant, currentUser } from "./tenancy.js";
export type { Address } from "./transport/address.js";
export type { Schemas } from "./types.js";
export { type CodecOptions, registerCodec } from "./values/register-codec.js";
export type { Schema } from "./values/schema.js";
export type { Sensitive } from "./values/sensitive.js";
export { Attempt, type Effect } from "./worker/attempt.js";
export type { Cost } from "./worker/costs.js";
export { type ServeOptions, Worker, type WorkerOptions } from "./worker/worker.js";
