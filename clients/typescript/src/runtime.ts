/** What differs between Node, Bun, Deno, workerd and browsers. */

import type { Json } from "./types.js";

const globals: Json = globalThis;

/** The runtime of Cloudflare Workers. It cancels the I/O and the timers of an incoming request when that ends. */
export const isWorkerd = globals.navigator?.userAgent === "Cloudflare-Workers";

/** The `process` of Node, Bun or Deno. */
export const nodeProcess: Json = !isWorkerd && globals.process?.versions?.node ? globals.process : undefined;

export const isNode = Boolean(nodeProcess) && !globals.Bun && !globals.Deno;

/**
 * The timers from before any test has mocked them. Requests take real time, so a mocked clock that stands still would
 * block the library, and one that jumps would end its requests.
 */
export const { setTimeout, clearTimeout } = globalThis;
const { setImmediate } = globals;

/** Returns the name of this machine without its domain. */
export function hostName(): string {
  try {
    // An import of `node:os` would not load in a browser.
    const name = nodeProcess.getBuiltinModule("node:os").hostname();
    return name.split(".")[0].replace(/[^\w-]/g, "-");
  } catch {
    // Browsers and workerd have no `process`, and Deno needs a permission.
    return "unknown";
  }
}

/** Lets other work that is ready run first, so that it can join the next request. It does not wait for a timer. */
export function nextTurn(): Promise<void> {
  return nodeProcess && setImmediate ? new Promise((resolve) => setImmediate(resolve)) : Promise.resolve();
}

/** Ends early, without an error, if the signal is aborted. */
export function sleep(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const end = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, signal?.aborted ? 0 : ms);
    signal?.addEventListener("abort", end);
  });
}
