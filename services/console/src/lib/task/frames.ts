// Separates the application's frames in a stack trace from those of libraries.

export interface Frames {
  text: string;
  /** The number of consecutive library frames, or 0 for other text. */
  libraryFrames: number;
}

const FRAME = /^[\s|]+(File "|at )/;
const LIBRARY = /[/\\]((site|dist)-packages|node_modules|lib[/\\]python3[\d.]*)[/\\]|[( ]node:/;
/** The source line and markers below a Python frame. */
const CONTINUATION = /^(\s+\|)? {4}/;

export function framesOf(stack: string): Frames[] {
  const groups: Frames[] = [];
  let isLibrary = false;
  for (const line of stack.trimEnd().split(/(?<=\n)/)) {
    const isFrame = FRAME.test(line);
    isLibrary = isFrame ? LIBRARY.test(line) : isLibrary && CONTINUATION.test(line);
    let group = groups.at(-1);
    if (!group || group.libraryFrames > 0 !== isLibrary) {
      group = { text: "", libraryFrames: 0 };
      groups.push(group);
    }
    group.text += line;
    if (isFrame && isLibrary) group.libraryFrames++;
  }
  return groups;
}
