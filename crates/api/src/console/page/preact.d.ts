// The types of what the console uses of preact.js, which is minified. Only `tsc` reads this file.

/** Anything that a template can contain: elements, text, lists of these, or nothing. */
export type Markup = unknown;

// biome-ignore lint/suspicious/noExplicitAny: state starts empty and gets its shape later, so its first value says too little.
type State = any;

export function html(strings: TemplateStringsArray, ...values: unknown[]): Markup;
export function render(markup: Markup, parent: Element): void;
export function useState(initial?: State): [State, (next: State) => void];
export function useRef(initial?: State): { current: State };
export function useMemo<T>(compute: () => T, inputs: unknown[]): T;
export function useEffect(effect: () => unknown, inputs?: unknown[]): void;
export function useLayoutEffect(effect: () => unknown, inputs?: unknown[]): void;
