// Usage: node cli-reference.js HELP-DIRECTORY OUTPUT-DIRECTORY
// Writes an index and a page for each top-level command. The input is the recorded output of --help, which TestHelp
// keeps equal to that of the binary.
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { blocks, code, fence, prose, table } from "./markdown.js";

const [input, output] = process.argv.slice(2);
const unread = new Set(readdirSync(input));
const dedent = (text) => text.replace(/^( {2}|\t)/gm, "");

/** Splits each line of a list into its term and its description. */
function entries(text, pattern) {
  return text.split("\n").map((line) => {
    const match = line.trim().match(pattern);
    if (!match) throw new Error(`the help line "${line}" does not match ${pattern}: update this generator`);
    return match.slice(1);
  });
}

function definitions(term, text) {
  const rows = entries(text.replace(/\n {8,}/g, " "), /^(.+?) {2,}(.+)/);
  const shown = rows.filter(([name]) => name !== "-h, --help").map(([name, meaning]) => [code(name), prose(meaning)]);
  return shown.length > 0 && table([term, "meaning"], shown);
}

/** Converts a paragraph of a description. Its indented lines are a list of terms, or else preformatted. */
function description(text) {
  if (!/^\s/.test(text)) return prose(text.replace(/^#+ /, ""));
  const isList = text.split("\n").every((line) => /^ {2}\S+ {2,}\S|^ {8}/.test(line));
  return isList ? definitions("name", text) : fence("text", dedent(text));
}

/** Returns the Markdown of a command such as ["mortise", "lock"], and its direct subcommands in the same form. */
function parse(words) {
  const file = words.join("-") + ".txt";
  unread.delete(file);
  const about = [];
  const lists = [];
  const children = [];
  let usage, examples, exitCodes;
  for (const paragraph of readFileSync(`${input}/${file}`, "utf8").trim().split(/\n\n+/)) {
    const [, title, body] = paragraph.match(/^(\S.*):\n( {2}[^]*)/) ?? [];
    if (title === "Global Flags" || paragraph.startsWith('Use "mortise')) continue;
    if (title === "Examples") {
      examples = ["**Examples**", fence("sh", dedent(body))];
    } else if (title === "Usage") {
      usage = fence("text", dedent(body));
    } else if (title === "Aliases") {
      about.push(`Aliases: ${body.trim().split(", ").map(code).join(", ")}.`);
    } else if (title === "Flags") {
      lists.push(words.length === 1 && "## Global flags", definitions("flag", body));
    } else if (title?.startsWith("Exit codes")) {
      exitCodes = ["[Exit codes](exit-codes.md) other than 0, 1 and 2:", definitions("code", body)];
    } else if (title && usage) {
      const rows = entries(body, /^(?:mortise )?(\S+) +(.+)/).map(([name, summary]) => {
        const child = [...words, name];
        children.push(child);
        return [`[${code(name)}](${child[1]}.md#${child.join("-")})`, prose(summary)];
      });
      lists.push(words.length === 1 && `## ${title}`, table(["command", "purpose"], rows));
    } else {
      about.push(title ? [prose(title + ":"), description(body)] : description(paragraph));
    }
  }
  return { text: blocks(usage, about, examples, lists, exitCodes), children };
}

function section(words) {
  const { text, children } = parse(words);
  return blocks(`${"#".repeat(words.length - 1)} ${words.join(" ")}`, text, children.map(section));
}

const root = parse(["mortise"]);
writeFileSync(`${output}/index.md`, blocks("# CLI reference", root.text));
for (const words of root.children) writeFileSync(`${output}/${words[1]}.md`, section(words));
if (unread.size > 0) throw new Error(`no list of commands leads to ${[...unread].join(", ")}`);
