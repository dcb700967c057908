// Plugins for markdown-it and Shiki, which adapt documents that are written for GitHub.
import { read, resolveLink } from "./documents.js";

function links(md) {
  md.core.ruler.push("links", ({ tokens, env }) => {
    for (const token of tokens.flatMap((block) => block.children ?? [])) {
      if (token.type === "link_open") token.attrSet("href", resolveLink(token.attrGet("href"), env.relativePath));
    }
  });
}

function code(md) {
  const command = /^\(?([\w./]*mortise|cd|curl|export|git|go|helm|java|kubectl|make|mkdir|mvn|node|npm|pip|python3?) /;
  md.core.ruler.push("code", ({ tokens }) => {
    for (const token of tokens.flatMap((block) => block.children ?? block)) {
      // The theme styles only fenced blocks, and not indented ones.
      if (token.type === "code_block") token.type = "fence";
      if (token.type === "fence" && !token.info) token.info = command.test(token.content) ? "sh" : "text";
      if (token.type === "code_inline") {
        token.attrSet("v-pre", ""); // otherwise Vue would evaluate {{ }} in the code
        token.attrSet("class", token.content.length > 26 ? "long" : "short");
      }
    }
  });
  // A qualified name or a call may continue on the next line, so that a table of them fits the page.
  md.renderer.rules.code_inline = (tokens, i, options, env, renderer) => {
    const html = md.utils.escapeHtml(tokens[i].content).replace(/(?<=\w{4}[.(])(?=\w{4})/g, "<wbr>");
    return `<code${renderer.renderAttrs(tokens[i])}>${html}</code>`;
  };
}

/** Replaces `<!-- excerpt FILE LANGUAGE -->` with the file's first block in that language, so that only tested code is shown. */
function excerpts(md) {
  md.core.ruler.before("block", "excerpts", (state) => {
    const block = (_, file, language) => read(file).match(new RegExp("```" + language + "\n.*?```", "s"))[0];
    state.src = state.src.replace(/^<!-- excerpt (\S+) (\w+) -->$/gm, block);
  });
}

/** Shows each `###` section between `<!-- begin tabs -->` and `<!-- end tabs -->` as a tab. */
function tabs(md) {
  md.core.ruler.before("block", "tabs", (state) => {
    state.src = state.src.replace(/^<!-- begin tabs -->$(.*?)^<!-- end tabs -->$/gms, (_, body) => {
      const labels = body.match(/(?<=^### ).+/gm);
      const panels = body.split(/^### .+/m).slice(1);
      const slots = panels.map((panel, i) => `<template v-slot:panel${i}>\n${panel}\n</template>\n`);
      return `<Tabs :labels="${md.utils.escapeHtml(JSON.stringify(labels))}">\n${slots.join("")}</Tabs>`;
    });
  });
}

/** Replaces Mermaid blocks with the output of scripts/diagrams.js. */
function diagrams(md) {
  const drawn = JSON.parse(read("diagrams.json"));
  const fence = md.renderer.rules.fence;
  md.renderer.rules.fence = (tokens, i, ...rest) => {
    if (tokens[i].info !== "mermaid") return fence(tokens, i, ...rest);
    // Vue rejects the style element of an SVG in a template.
    const html = md.utils.escapeHtml(JSON.stringify(drawn[tokens[i].content]));
    return `<figure class="diagram" v-html="${html}"></figure>`;
  };
}

/** Marks the tables that are too wide for a phone, and labels each cell with its column for their stacked layout. */
function tables(md) {
  const phoneColumns = 40;
  const plainText = (inline) => inline.children.map((child) => child.content).join("");
  md.core.ruler.push("tables", ({ tokens }) => {
    let table, labels, widths, column;
    tokens.forEach((token, i) => {
      if (token.type === "table_open") [table, labels, widths] = [token, [], []];
      if (token.type === "tr_open") column = 0;
      if (token.type === "th_open") labels.push(plainText(tokens[i + 1]));
      if (token.type === "th_open" || token.type === "td_open") {
        const text = plainText(tokens[i + 1]);
        token.attrSet("data-label", labels[column]);
        if (/^[\d.]+ \([\d.]+ to [\d.]+\)$/.test(text)) token.attrSet("class", "figure");
        if (text.length > 80) token.attrSet("class", "long");
        widths[column] = Math.max(widths[column] ?? 0, text.length + 3);
        column++;
      }
      if (token.type === "table_close" && widths.reduce((a, b) => a + b) > phoneColumns) table.attrSet("class", "wide");
    });
  });
  delete md.renderer.rules.table_open; // VitePress's rule drops the attributes
}

/** Keeps the space between two elements, such as a link and code, which Vue drops if it is a line break. */
function lineBreaks(md) {
  md.renderer.rules.softbreak = () => " ";
}

export const plugins = [lineBreaks, links, code, excerpts, tabs, diagrams, tables];

/** Tells the style sheet the indentation of each line of code, so that a wrapped line continues to the right of it. */
export const hangingIndent = {
  line(node, number) {
    const [, tabs, spaces] = this.source.split("\n")[number - 1].match(/^(\t*)( {0,16})/);
    // Tab stops move with the indentation, which must therefore be a multiple of their width.
    if (tabs) node.properties.style = `--indent:calc(${tabs.length} * var(--tab))`;
    else if (spaces) node.properties.style = `--indent:${spaces.length}ch`;
  },
};
