// Makes Deno's named imports of `node:` modules reach the replaced timers, clocks and generators.
//
// Its `syncBuiltinESMExports` does nothing, so this has to run before the application is loaded.

import { registerHooks } from "node:module";
import { replacedIn, replaceGlobals } from "./functions/globals/install.js";

const MODULES = ["crypto", "process", "timers", "timers/promises"];

if ("Deno" in globalThis) {
  replaceGlobals();
  const facades = new Map(MODULES.map((name) => [name, facadeOf(`node:${name}`)]));
  const own = new Set(facades.values());
  registerHooks({
    resolve(specifier, context, next) {
      const url = facades.get(specifier.replace(/^node:/, ""));
      // `require` returns the module's object, which has the replacements.
      const isImport = !context.conditions.includes("require");
      if (!url || !isImport || own.has(context.parentURL ?? "")) return next(specifier, context);
      return { url, shortCircuit: true };
    },
  });
}

/** Returns the URL of a module that exports the same names, with their current values. */
function facadeOf(id: string): string {
  const names = replacedIn(process.getBuiltinModule(id) as object);
  const source = `import builtin from "${id}"; export * from "${id}"; export default builtin;
    export const { ${names} } = builtin;`;
  return `data:text/javascript,${encodeURIComponent(source)}`;
}
