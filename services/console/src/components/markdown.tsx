// Renders Markdown safely: HTML is shown as text, and no external resources are loaded.

import { lexer, type Token, type Tokens } from "marked";
import type { ComponentChild, ComponentChildren } from "preact";

export function Markdown({ text }: { text: string }) {
  return <article class="markdown">{all(lexer(text))}</article>;
}

function all(tokens: Token[] | undefined): ComponentChild[] {
  return (tokens ?? []).map(one);
}

function one(token: Token): ComponentChild {
  const inner = "tokens" in token ? all(token.tokens) : [];
  switch (token.type) {
    case "heading":
      // The page has its own two levels above.
      return <div class={`heading level-${token.depth}`}>{inner}</div>;
    case "paragraph":
      return <p>{inner}</p>;
    case "blockquote":
      return <blockquote>{inner}</blockquote>;
    case "list":
      return list(token as Tokens.List);
    case "table":
      return table(token as Tokens.Table);
    case "code":
      return <pre>{token.text}</pre>;
    case "codespan":
      return <code>{token.text}</code>;
    case "strong":
      return <strong>{inner}</strong>;
    case "em":
      return <em>{inner}</em>;
    case "del":
      return <del>{inner}</del>;
    case "br":
      return <br />;
    case "hr":
      return <hr />;
    case "space":
      return null;
    case "link":
      return link(token.href, inner);
    case "image":
      return link(token.href, token.text || token.href);
    case "text":
    case "escape":
      return inner.length > 0 ? inner : token.text;
    default:
      return token.raw;
  }
}

function list({ ordered, items }: Tokens.List): ComponentChild {
  const entries = items.map((item) => (
    <li key={item.raw}>
      {item.task && <input type="checkbox" checked={item.checked ?? false} disabled />}
      {all(item.tokens)}
    </li>
  ));
  return ordered ? <ol>{entries}</ol> : <ul>{entries}</ul>;
}

function table({ header, rows }: Tokens.Table): ComponentChild {
  return (
    <table>
      <thead>
        <tr>
          {header.map((cell) => (
            <th key={cell.text}>{all(cell.tokens)}</th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((row, at) => (
          <tr key={at}>
            {row.map((cell) => (
              <td key={cell.text}>{all(cell.tokens)}</td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

function link(href: string, text: ComponentChildren): ComponentChild {
  if (!/^(https?|mailto):/i.test(href)) return <span>{text}</span>;
  return (
    <a href={href} target="_blank" rel="noopener noreferrer">
      {text}
    </a>
  );
}
