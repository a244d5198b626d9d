// Long-lived collections of short-lived objects.
//
// When V8 resizes a `Map` or `Set`, the old table keeps its entries until a full garbage
// collection, so everything that they reference is copied to the old generation. These collections
// keep their entries in boxes, which they empty on deletion.

interface Box<T> {
  value: T | undefined;
}

export class TransientMap<Key extends string | number, Value extends object> {
  private readonly boxes = new Map<Key, Box<Value>>();

  get size(): number {
    return this.boxes.size;
  }

  has(key: Key): boolean {
    return this.boxes.has(key);
  }

  get(key: Key): Value | undefined {
    return this.boxes.get(key)?.value;
  }

  set(key: Key, value: Value): void {
    this.boxes.set(key, { value });
  }

  delete(key: Key): boolean {
    const box = this.boxes.get(key);
    if (box) box.value = undefined;
    return this.boxes.delete(key);
  }

  *values(): Generator<Value> {
    for (const { value } of this.boxes.values()) yield value as Value;
  }

  *[Symbol.iterator](): Generator<[Key, Value]> {
    for (const [key, { value }] of this.boxes) yield [key, value as Value];
  }
}

/** Stores each member's box in a property of the member. */
export class TransientSet<Member extends object> {
  private readonly boxes = new Set<Box<Member>>();
  private readonly property = Symbol("box");

  get size(): number {
    return this.boxes.size;
  }

  has(member: Member): boolean {
    return this.boxOf(member)?.value === member;
  }

  add(member: Member): void {
    if (this.has(member)) return;
    const box = { value: member };
    (member as Record<symbol, Box<Member>>)[this.property] = box;
    this.boxes.add(box);
  }

  delete(member: Member): boolean {
    const box = this.boxOf(member);
    if (!box) return false;
    box.value = undefined;
    return this.boxes.delete(box);
  }

  *[Symbol.iterator](): Generator<Member> {
    for (const { value } of this.boxes) yield value as Member;
  }

  private boxOf(member: Member): Box<Member> | undefined {
    return (member as Record<symbol, Box<Member>>)[this.property];
  }
}
