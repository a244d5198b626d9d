import { readFileSync } from "node:fs";
import { join } from "node:path";
import { defineConfig, type Plugin } from "vitest/config";

const api = process.env.STANDFAST_URL ?? "http://127.0.0.1:8080";

/** Prints a link that signs in with the token of the local `standfast dev`. */
const signInLink: Plugin = {
  name: "sign-in-link",
  configureServer(server) {
    const { printUrls } = server;
    server.printUrls = () => {
      printUrls();
      const file = join(process.env.STANDFAST_DATA ?? "../../.standfast", "endpoint");
      try {
        const token = process.env.STANDFAST_TOKEN ?? JSON.parse(readFileSync(file, "utf8")).token;
        server.config.logger.info(`  Sign in: ${server.resolvedUrls?.local[0]}#token=${token}`);
      } catch {
        const fix = "start `standfast dev` first, or set STANDFAST_DATA or STANDFAST_TOKEN";
        server.config.logger.warn(`  Cannot read a token from ${file}: ${fix}`);
      }
    };
  },
};

export default defineConfig({
  plugins: [signInLink],
  // The API embeds these files by name: services/api/src/routes/admin/console.rs.
  build: {
    modulePreload: false,
    cssCodeSplit: false,
    rollupOptions: {
      output: {
        entryFileNames: "console/index.js",
        chunkFileNames: "console/[name].js",
        assetFileNames: "console/index[extname]",
      },
    },
  },
  // The API rejects writes whose Origin does not match the Host header.
  server: { proxy: { "/v1": { target: api, changeOrigin: false } } },
  test: {
    include: ["tests/**/*.test.ts"],
    testTimeout: 120_000,
    hookTimeout: 60_000,
    expect: { poll: { timeout: 30_000 } },
  },
});
