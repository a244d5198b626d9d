// The private folder in which one worker keeps its workspaces.
//
// Node.js has no file locks, so the worker listens on a socket in the folder. The kernel closes it
// when the process dies, and another worker can then delete the folder.

import { once } from "node:events";
import { chmod, lstat, mkdir, mkdtemp, readdir, realpath, rename, rm } from "node:fs/promises";
import { connect, createServer, type Server } from "node:net";
import { tmpdir } from "node:os";
import { dirname } from "node:path";
import { Permanent } from "../errors.js";
import { isDirectory } from "./scan.js";

const PREFIX = "standfast-js-";
const SOCKET = "alive";
/** A socket's path has at most this many bytes on macOS, and Node.js truncates a longer one. */
const SOCKET_PATH_BYTES_MAX = 103;

export class Folder {
  private constructor(
    readonly path: string,
    private readonly server: Server | undefined,
  ) {}

  static async create(): Promise<Folder> {
    if (process.platform === "win32") {
      throw new Permanent("workspaces need a worker on Linux or macOS");
    }
    const parent = process.env.STANDFAST_WORKSPACE_DIR || tmpdir();
    await mkdir(parent, { recursive: true });
    const path = await mkdtemp(`${await realpath(parent)}/${PREFIX}`);
    const server = await listen(path).catch((error: Error) => {
      console.warn(`standfast: ${path} will remain if this worker is killed: ${error.message}`);
      return undefined;
    });
    return new Folder(path, server);
  }

  /** Deletes the folders that this user's dead workers left beside this one. */
  async removeAbandoned(): Promise<void> {
    const parent = dirname(this.path);
    for (const name of await readdir(parent)) {
      const other = `${parent}/${name}`;
      if (name.startsWith(PREFIX) && (await isAbandoned(other))) await removeFolder(other);
    }
  }

  async close(): Promise<void> {
    await removeFolder(this.path);
    this.server?.close();
  }
}

async function listen(folder: string): Promise<Server> {
  if (Buffer.byteLength(`${folder}/${SOCKET}`) > SOCKET_PATH_BYTES_MAX) {
    throw new Error("set STANDFAST_WORKSPACE_DIR to a shorter path");
  }
  const server = createServer((connection) => connection.destroy()).unref();
  // The socket gets its name once it listens, so nobody takes this folder for abandoned.
  await once(server.listen({ path: `${folder}/new`, exclusive: true }), "listening");
  await rename(`${folder}/new`, `${folder}/${SOCKET}`);
  return server.on("error", () => {}); // A failed `accept` only affects the probe.
}

async function isAbandoned(folder: string): Promise<boolean> {
  const path = `${folder}/${SOCKET}`;
  const stats = await lstat(folder).catch(() => undefined);
  if (!stats?.isDirectory() || stats.uid !== process.geteuid?.()) return false;
  if (Buffer.byteLength(path) > SOCKET_PATH_BYTES_MAX) return false;
  const probe = connect(path);
  try {
    await once(probe, "connect");
    return false;
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === "ECONNREFUSED";
  } finally {
    probe.destroy();
  }
}

/** Removes the socket last, so that another worker finishes the job after a crash. */
async function removeFolder(path: string): Promise<void> {
  const others = async () => (await readdir(path).catch(() => [])).filter((it) => it !== SOCKET);
  for (const name of await others()) await remove(`${path}/${name}`);
  if ((await others()).length === 0) await remove(path);
}

/** Removes as much of a file or tree as possible. Never rejects. */
export async function remove(path: string): Promise<void> {
  const attempt = () => rm(path, { recursive: true, force: true });
  await attempt()
    .catch(() => makeWritable(path).then(attempt))
    .catch(() => {});
}

/** Some tools, such as Go, create read-only directories, whose entries cannot be removed. */
async function makeWritable(path: string): Promise<void> {
  if (!(await isDirectory(path))) return;
  await chmod(path, 0o700);
  // The failed removal may still be deleting other entries.
  for (const name of await readdir(path)) await makeWritable(`${path}/${name}`).catch(() => {});
}
