// Client-side routing that hides the path prefix from pages.

import { type ComponentChildren, options } from "preact";
import { useMemo } from "preact/hooks";
import { LocationProvider, useLocation } from "preact-iso";
import { BASE, withBase } from "./base";

/** Links that the router handles. The others lead to the API or to another application. */
const PAGES = new RegExp(`^${BASE.replace(/[^\w/]/g, "\\$&")}/(?!v1/)`);

// Browsers resolve the icon's relative URL again after each navigation, so make it absolute.
const icon = document.querySelector<HTMLLinkElement>("link[rel=icon]");
icon?.setAttribute("href", icon.href);

if (BASE) {
  // Prefixing elements here means that no component can forget to.
  const next = options.vnode;
  options.vnode = (vnode) => {
    const name = vnode.type === "a" ? "href" : vnode.type === "img" ? "src" : undefined;
    const props = vnode.props as Record<string, unknown>;
    if (name && typeof props[name] === "string") props[name] = withBase(props[name]);
    next?.(vnode);
  };
}

export function Routing({ children }: { children: ComponentChildren }) {
  return (
    <LocationProvider scope={PAGES}>
      <WithoutBase>{children}</WithoutBase>
    </LocationProvider>
  );
}

function WithoutBase({ children }: { children: ComponentChildren }) {
  const outer = useLocation();
  const inner = useMemo(
    () => ({
      ...outer,
      url: outer.url.slice(BASE.length),
      path: outer.path.slice(BASE.length) || "/",
      route: (url: string, replace?: boolean) => outer.route(withBase(url), replace),
    }),
    [outer],
  );
  return <LocationProvider.ctx.Provider value={inner}>{children}</LocationProvider.ctx.Provider>;
}

/** Returns a path with the nonempty parameters as its query. */
export function linkTo(path: string, parameters: Record<string, string | undefined>): string {
  const pairs = Object.entries(parameters).filter((pair): pair is [string, string] => !!pair[1]);
  return pairs.length > 0 ? `${path}?${new URLSearchParams(pairs)}` : path;
}
