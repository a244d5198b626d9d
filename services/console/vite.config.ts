import { defineConfig } from "vitest/config";

const api = process.env.STANDFAST_URL ?? "http://127.0.0.1:8080";

export default defineConfig({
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
