import { expect, test } from "vitest";
import { entriesOf } from "../src/lib/api";

test("an empty page is not the end, and a filter that fits nothing ends all the same", async () => {
  const pages = [[], [1, 2], [], [3]];
  const read = async ({ cursor = "0" }: { cursor?: string }) => {
    const at = Number(cursor);
    return { entries: pages[at] ?? [], next: at + 1 < pages.length ? String(at + 1) : null };
  };
  expect(await entriesOf(3, read)).toEqual({ entries: [1, 2, 3], more: false });
  expect(await entriesOf(2, read)).toEqual({ entries: [1, 2], more: true });
  const endless = async () => ({ entries: [], next: "again" });
  expect(await entriesOf(1, endless)).toEqual({ entries: [], more: true });
});
