// Rejects misspelled options, which JavaScript callers would otherwise not notice.

/** A known name is suggested if at most this share of its letters differs. */
const DIFFERENCE_MAX = 0.45;

export function checkOptions(options: object, known: readonly string[]): void {
  if (typeof options !== "object" || options === null) {
    throw new TypeError(`options: expected an object with any of: ${known.join(", ")}`);
  }
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown === undefined) return;
  const meant = closest(unknown, known);
  const advice = meant ? `did you mean "${meant}"?` : `expected one of: ${known.join(", ")}`;
  throw new TypeError(`unknown option "${unknown}"; ${advice}`);
}

function closest(name: string, known: readonly string[]): string | undefined {
  const letters = (it: string) => it.toLowerCase().replaceAll("_", "");
  const difference = (it: string) =>
    distance(letters(name), letters(it)) / Math.max(name.length, it.length);
  const [best] = known.toSorted((one, other) => difference(one) - difference(other));
  return best !== undefined && difference(best) <= DIFFERENCE_MAX ? best : undefined;
}

/** Returns the Levenshtein distance. */
function distance(from: string, to: string): number {
  let row = Array.from({ length: to.length + 1 }, (_, index) => index);
  for (const letter of from) {
    let [left, diagonal] = [Infinity, Infinity];
    row = row.map((above, index) => {
      left = Math.min(left + 1, above + 1, diagonal + Number(letter !== to[index - 1]));
      diagonal = above;
      return left;
    });
  }
  return row.at(-1) ?? 0;
}
