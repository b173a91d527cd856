/** Ends consumers, workers and streams gracefully, on request or after SIGINT and SIGTERM. */

import { clearTimeout, nodeProcess, setTimeout } from "./runtime.js";
import type { Json } from "./types.js";

// `timeout`, and launchers that forward Ctrl-C, deliver one signal twice.
const SAME_SIGNAL_MS = 500;
/** How long a program can go on after a signal has ended its calls. */
const LINGER_MS = 5_000;
/** How long synchronous work on several records may delay signals and timers. */
const BLOCKING_MS = 100;

/** Tells one call to end. */
export class Stop {
  since?: number;
  private readonly controller = new AbortController();
  readonly signal = this.controller.signal;
  // Node warns if a signal has more than ten listeners.
  private readonly waits = new Set<() => void>();
  private eventsRanAt = performance.now();

  constructor(readonly log: (message: string) => void) {}

  get isSet(): boolean {
    return this.signal.aborted;
  }

  readonly set = (): void => {
    if (this.isSet) return;
    this.since = performance.now();
    this.controller.abort();
    for (const interrupt of this.waits) interrupt();
  };

  /** Must be awaited between records. It does nothing in a browser, where a hidden page has slow timers. */
  letEventsRun(): Promise<void> | undefined {
    if (!nodeProcess || performance.now() < this.eventsRanAt + BLOCKING_MS) return;
    this.eventsRanAt = performance.now();
    return new Promise((resolve) => setTimeout(resolve));
  }

  /** Aborts `wait` and returns nothing when the call must end, but not in its first milliseconds. */
  async interrupts<T>(wait: (signal: AbortSignal) => Promise<T>, notBeforeMs = 0): Promise<T | undefined> {
    const controller = new AbortController();
    const earliest = performance.now() + notBeforeMs;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const interrupt = () => {
      timer = setTimeout(() => controller.abort(), Math.max(earliest - performance.now(), 0));
    };
    if (this.isSet) interrupt();
    this.waits.add(interrupt);
    try {
      return await wait(controller.signal);
    } catch (error) {
      if (!controller.signal.aborted || error !== controller.signal.reason) throw error;
    } finally {
      this.waits.delete(interrupt);
      clearTimeout(timer);
    }
  }
}

const stops = new Set<Stop>();
let first: { time: number; exitCode: number } | undefined;

/**
 * Counts the listeners of the package `signal-exit`, versions 4 and 3, which execa and many others use. They do not
 * handle a signal: they end the process if no other listener is left.
 */
function signalExitListeners(): number {
  const emitters = [(globalThis as Json)[Symbol.for("signal-exit emitter")], nodeProcess.__signal_exit_emitter__];
  return emitters.reduce((sum, emitter) => sum + (emitter?.count ?? 0), 0);
}

const listeners = Object.entries({ SIGINT: 130, SIGTERM: 143 }).map(([name, exitCode]) => {
  const listener = () => {
    if (nodeProcess.listenerCount(name) > 1 + signalExitListeners()) {
      nodeProcess.off(name, listener);
    } else if (!first) {
      first = { time: performance.now(), exitCode };
      [...stops][0]?.log("stopping after the current work, or at the next signal");
      for (const stop of stops) stop.set();
    } else if (performance.now() > first.time + SAME_SIGNAL_MS) {
      nodeProcess.exit(exitCode);
    }
  };
  return { name, listener };
});

/** Sets `stop` at a signal for which the program has no listener, until the result is called. */
export function setBySignals(stop: Stop): () => void {
  if (!nodeProcess) return () => {};
  // In front, because a listener from `once` is removed before it is called.
  if (!stops.size && !first) {
    for (const { name, listener } of listeners) nodeProcess.prependListener(name, listener);
  }
  stops.add(stop);
  if (first) stop.set();
  return () => {
    stops.delete(stop);
    if (stops.size) return;
    if (first) {
      // The signal was meant for the whole program, which may also run a web server.
      const timer: Json = setTimeout(nodeProcess.exit, LINGER_MS, first.exitCode);
      timer.unref?.();
    } else {
      for (const { name, listener } of listeners) nodeProcess.off(name, listener);
    }
  };
}
