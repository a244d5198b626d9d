// The classes whose instances can be stored without a codec. A stored name only ever selects the
// prototype of a class that was passed in: no constructor runs.

export type Class = abstract new (...args: never) => unknown;

const BUILT_IN = [Error, TypeError, RangeError, SyntaxError, ReferenceError, URIError, EvalError];

export class Classes {
  private readonly all: readonly Class[];

  constructor(
    private readonly listed: readonly Class[] = [],
    private readonly others?: Pick<Classes, "prototypeOf">,
  ) {
    this.all = [...BUILT_IN, AggregateError, ...listed];
  }

  with(others: Pick<Classes, "prototypeOf">): Classes {
    return new Classes(this.listed, others);
  }

  prototypeOf(name: string): object | undefined {
    return this.all.find((it) => it.name === name)?.prototype ?? this.others?.prototypeOf(name);
  }

  /** Returns the name under which another process finds this prototype, if there is one. */
  nameOf(prototype: object): string | undefined {
    const name = prototype.constructor?.name;
    return name && this.prototypeOf(name) === prototype ? name : undefined;
  }
}
