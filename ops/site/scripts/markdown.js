// Helpers for the generators of reference pages.
import { readFileSync } from "node:fs";

const titleOf = (document) => readFileSync(`${import.meta.dirname}/../../../${document}`, "utf8").match(/^# (.+)/m)[1];

export const code = (text) => "`" + text + "`";

export const fence = (language, text) => "```" + `${language}\n${text}\n` + "```";

/** Converts plain text to Markdown. Commands, flags and identifiers become code, and paths of documents links. */
export function prose(text) {
  const special = /`([^`]+)`|'(mortise\s[^']+)'|((?<![\w-])--[a-z][\w-]*|\$?\b\w+_\w+)|(docs\/[\w/-]+\.md)|[<*[{\\]/g;
  return text.replace(special, (match, span, command, identifier, document) => {
    if (document) return `[${titleOf(document)}](../../${document})`;
    const literal = span ?? command ?? identifier;
    return literal ? code(literal) : "\\" + match;
  });
}

export function table(header, rows) {
  const line = (cells) => `| ${cells.map((cell) => cell.replaceAll("|", "\\|").replaceAll("\n", " ")).join(" | ")} |`;
  return [header, header.map(() => "---"), ...rows].map(line).join("\n");
}

/** Joins blocks and nested lists of blocks, and omits the absent ones. */
export const blocks = (...parts) => parts.flat(Infinity).filter(Boolean).join("\n\n");
