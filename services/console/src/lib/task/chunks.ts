// Receives the chunks that running steps emit. Components share one connection per task.

import { useEffect, useState } from "preact/hooks";
import { parseExact } from "../../../../../shared/sdks/typescript/src/exact-json";
import type { Schemas } from "../api";
import { withBase } from "../base";
import { appendChunk, type Part } from "./messages";

/** Only running steps are displayed, so the chunks of older steps are dropped. */
const STEPS_MAX = 200;

class Connection {
  readonly steps = new Map<string, { attempt: number; parts: Part[] }>();
  readonly listeners = new Set<() => void>();
  private source: EventSource | undefined;
  private after = 0;
  private frame = 0;

  constructor(private readonly task: string) {
    document.addEventListener("visibilitychange", this.connect);
    this.connect();
  }

  close(): void {
    document.removeEventListener("visibilitychange", this.connect);
    this.source?.close();
  }

  /** Browsers allow six connections to a server, so a hidden page releases its own. */
  private readonly connect = () => {
    this.source?.close();
    if (document.hidden) return;
    const source = new EventSource(withBase(`/v1/tasks/${this.task}/stream?after=${this.after}`));
    source.addEventListener("chunk", this.receive);
    source.addEventListener("end", () => source.close());
    this.source = source;
  };

  private readonly receive = (message: MessageEvent<string>) => {
    const event = parseExact(message.data) as Schemas["StreamEvent"];
    if (event.type !== "chunk") return;
    const { id, step, attempt, data } = event;
    const known = this.steps.get(step);
    const parts = appendChunk(known?.attempt === attempt ? known.parts : [], data);
    this.steps.delete(step);
    this.steps.set(step, { attempt, parts });
    if (this.steps.size > STEPS_MAX) this.steps.delete(this.steps.keys().next().value ?? "");
    this.after = id;
    this.frame ||= requestAnimationFrame(() => {
      this.frame = 0;
      for (const listener of this.listeners) listener();
    });
  };
}

const connections = new Map<string, Connection>();

/** Returns a function that returns an attempt's output so far. Connects only while `isOn`. */
export function useChunks(task: string, isOn: boolean) {
  const [, refresh] = useState({});
  useEffect(() => {
    if (!isOn) return;
    const connection = connections.get(task) ?? new Connection(task);
    const listener = () => refresh({});
    connections.set(task, connection);
    connection.listeners.add(listener);
    listener();
    return () => {
      connection.listeners.delete(listener);
      if (connection.listeners.size > 0) return;
      connection.close();
      connections.delete(task);
    };
  }, [task, isOn]);
  return (step: string, attempt: number): Part[] => {
    const known = connections.get(task)?.steps.get(step);
    return known?.attempt === attempt ? known.parts : [];
  };
}
