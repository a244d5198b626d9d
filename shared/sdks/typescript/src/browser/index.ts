// `standfast/browser`: a client for scoped tokens. It uses only web APIs.

export type { ChatMessage, ReplyMetadata } from "./chat-messages.js";
export { type ChatTransportOptions, StandfastChatTransport } from "./chat-transport.js";
export { ScopedClient, type ScopedClientOptions } from "./client.js";
export { ScopeError } from "./http.js";
export type { ScopeState, ScopeTurn, TurnPart } from "./state.js";
export type * from "./wire.js";
