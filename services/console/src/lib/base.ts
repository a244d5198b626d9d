// The path prefix under which a reverse proxy may serve the console and the API.

/** The prefix, such as `/sf`, or an empty string. Scripts are served from `PREFIX/console/`. */
export const BASE = /^(.*)\/console\/[^/]+\.js$/.exec(new URL(import.meta.url).pathname)?.[1] ?? "";

/**
 * Adds the prefix to a server path. The API client, `route`, and `a` and `img` elements do this
 * already; direct calls of `fetch` and `EventSource` need it.
 */
export function withBase(path: string): string {
  return /^\/(?!\/)/.test(path) ? BASE + path : path;
}
