// The local side of workspaces, with the vectors that all workers share. Needs no server.

import { spawnSync } from "node:child_process";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { basename } from "node:path";
import { beforeEach, expect, test, vi } from "vitest";
import { Directory } from "../src/workspace/directory.js";
import { Folder } from "../src/workspace/folder.js";
import { ENTRIES_MAX, FILE_BYTES_MAX, TOTAL_BYTES_MAX } from "../src/workspace/scan.js";

type Listing = Record<string, { text?: string; executable?: boolean; target?: string }>;
type Part = string | { type: string; path?: string; root?: string; size?: number };
type Case = { name: string; before: Listing; after: Listing; stream: Part[] };

const file = new URL("../../../workspace/vectors/changes.json", import.meta.url);
const vectors: Record<"changes" | "downloads" | "invalid", Case[]> & {
  limits: object;
  mtime_ms: number;
} = JSON.parse(fs.readFileSync(file, "utf8"));
const { signal } = new AbortController();
let parent = "";

beforeEach(() => {
  parent = fs.realpathSync(fs.mkdtempSync(`${tmpdir()}/ws-`));
  return () => fs.rmSync(parent, { recursive: true });
});

function encode(stream: Part[]): string {
  return stream.map((it) => (typeof it === "string" ? it : `${JSON.stringify(it)}\n`)).join("");
}

function decode(bytes: Buffer): Part[] {
  if (bytes.length === 0) return [];
  const start = bytes.indexOf("\n") + 1;
  const record = JSON.parse(bytes.subarray(0, start).toString());
  const end = start + (record.size ?? 0);
  const content = end > start ? [bytes.subarray(start, end).toString()] : [];
  return [record, ...content, ...decode(bytes.subarray(end))];
}

function list(root: string, prefix = ""): Listing {
  const general = (text: string) => text.replaceAll(root, "$ROOT");
  const listing: Listing = {};
  for (const name of fs.readdirSync(`${root}/${prefix}`).map((name) => prefix + name)) {
    const path = `${root}/${name}`;
    const stats = fs.lstatSync(path);
    if (stats.isSymbolicLink()) listing[name] = { target: general(fs.readlinkSync(path)) };
    else if (stats.isDirectory()) Object.assign(listing, { [name]: {} }, list(root, `${name}/`));
    else {
      const mode = stats.mode & 0o100 ? { executable: true } : {};
      listing[name] = { text: general(fs.readFileSync(path, "utf8")), ...mode };
    }
  }
  return listing;
}

/** Makes a directory match a listing. Files are edited in place, and keep their time. */
function arrange(root: string, wanted: Listing): void {
  const current = list(root);
  const differs = (name: string) => JSON.stringify(current[name]) !== JSON.stringify(wanted[name]);
  for (const name of Object.keys(current).filter(differs).reverse()) {
    const isEdited = "text" in (current[name] ?? {}) && "text" in (wanted[name] ?? {});
    if (!isEdited) fs.rmSync(`${root}/${name}`, { recursive: true });
  }
  for (const name of Object.keys(wanted).filter(differs)) {
    const [path, { text, target, executable }] = [`${root}/${name}`, wanted[name] ?? {}];
    if (target) fs.symlinkSync(target, path);
    else if (text === undefined) fs.mkdirSync(path);
    else {
      const seconds = (vectors.mtime_ms + 0.5) / 1000;
      fs.writeFileSync(path, text);
      fs.chmodSync(path, executable ? 0o755 : 0o644);
      fs.utimesSync(path, seconds, seconds);
    }
  }
}

async function directoryWith(files: Listing): Promise<Directory> {
  const directory = await Directory.create(parent);
  arrange(directory.path, files);
  await directory.spoolChanges(signal);
  return directory;
}

test.each([...vectors.changes, ...vectors.downloads])("applies $name", async (vector) => {
  const directory = await directoryWith(vector.before);
  fs.writeFileSync(directory.spool, encode(vector.stream));
  await directory.applySpool("snapshot", signal);
  expect(list(directory.path)).toEqual(vector.after);
  expect(await directory.isUnchanged(signal)).toBe(true);
  for (const record of vector.stream) {
    if (typeof record === "string" || record.type !== "file") continue;
    const { mtimeMs } = fs.statSync(`${directory.path}/${record.path}`, { bigint: true });
    expect(Number(mtimeMs) === vectors.mtime_ms).toBe(!record.root);
  }
});

test.each(vectors.changes)("produces $name", async ({ before, after, stream }) => {
  const directory = await directoryWith(before);
  arrange(directory.path, after);
  const size = await directory.spoolChanges(signal);
  const start = { type: "start", version: 1, root: directory.path };
  expect(decode(fs.readFileSync(directory.spool))).toEqual([start, ...stream.slice(1)]);
  expect(fs.statSync(directory.spool).size).toBe(size);
  expect(await directory.spoolChanges(signal)).toBe(0);
});

test.each(vectors.invalid)("rejects $name and writes nothing outside", async ({ stream }) => {
  const directory = await directoryWith({});
  fs.writeFileSync(directory.spool, encode(stream).replaceAll("$OUTSIDE", parent));
  await expect(directory.applySpool("snapshot", signal)).rejects.toThrow("malformed");
  await directory.delete();
  expect(fs.readdirSync(parent)).toEqual([]);
});

test("rapid edits of the same size are all found", async () => {
  const directory = await directoryWith({});
  for (let number = 10; number < 40; number++) {
    arrange(directory.path, { file: { text: String(number) } });
    expect(await directory.spoolChanges(signal)).toBeGreaterThan(0);
  }
});

test("limits are checked before anything is read", async () => {
  expect(Object.values(vectors.limits)).toEqual([ENTRIES_MAX, TOTAL_BYTES_MAX, FILE_BYTES_MAX]);
  const directory = await directoryWith({});
  for (const name of "abcde") {
    fs.writeFileSync(`${directory.path}/${name}`, "");
    fs.truncateSync(`${directory.path}/${name}`, FILE_BYTES_MAX);
  }
  await expect(directory.spoolChanges(signal)).rejects.toMatchObject({
    name: "Permanent",
    message: expect.stringContaining("2684354560 bytes, and the limit is 2 GiB; delete"),
  });
});

test("a directory that became a link is not followed", async () => {
  const directory = await directoryWith({ file: { text: "kept" } });
  fs.renameSync(directory.path, `${parent}/moved`);
  fs.symlinkSync(`${parent}/moved`, directory.path);
  await expect(directory.spoolChanges(signal)).rejects.toThrow("removed or replaced");
  await directory.delete();
  expect(list(parent)).toEqual({ moved: {}, "moved/file": { text: "kept" } });
});

test("only the folders of dead workers are removed", async () => {
  vi.stubEnv("STANDFAST_WORKSPACE_DIR", parent);
  const [live, own] = [await Folder.create(), await Folder.create()];
  vi.unstubAllEnvs();
  expect(fs.statSync(own.path).mode & 0o777).toBe(0o700);
  const dead = `${parent}/standfast-js-dead`;
  fs.mkdirSync(`${dead}/read-only/inner`, { recursive: true });
  fs.chmodSync(`${dead}/read-only`, 0o500);
  const killed = `require("net").createServer().listen("alive", () => process.kill(process.pid, 9))`;
  expect(spawnSync(process.execPath, ["-e", killed], { cwd: dead }).signal).toBe("SIGKILL");
  await own.removeAbandoned();
  expect(fs.readdirSync(parent).sort()).toEqual([live, own].map((it) => basename(it.path)).sort());
  await Promise.all([live.close(), own.close()]);
  expect(fs.readdirSync(parent)).toEqual([]);
});
