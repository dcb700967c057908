// Usage: node diagrams.js DIRECTORY
// Draws the Mermaid blocks of the documents in a directory, and prints a JSON object that maps each block to its HTML.
// Drawing them here makes a syntax error fail the build, and saves each reader a script of several megabytes.
import { readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { launchBrowser } from "./browser.js";

const modules = path.join(import.meta.dirname, "../node_modules");
const fontFamily = "Inter, sans-serif";
const palettes = {
  light: { page: "#ffffff", text: "#1b2033", line: "#626a82", box: "#eef0fe", note: "#f6f6f7", faint: "#c9ccd8" },
  dark: { page: "#1b1b1f", text: "#e5e8f3", line: "#939bb5", box: "#282b4d", note: "#26262c", faint: "#4a4d5c" },
};

const configuration = ({ page, text, line, box, note, faint }) => ({
  theme: "base",
  fontFamily,
  flowchart: { nodeSpacing: 24, rankSpacing: 36, padding: 9, wrappingWidth: 280, minNodeWidth: 0 },
  sequence: { mirrorActors: false, width: 96, height: 40, actorMargin: 24, diagramMarginX: 8, noteMargin: 8 },
  themeCSS: "rect { rx: 6px } p { margin: 0; line-height: 1.5 !important }",
  themeVariables: {
    fontFamily,
    useGradient: false,
    primaryColor: box,
    primaryBorderColor: "#818cff",
    primaryTextColor: text,
    lineColor: line,
    signalColor: line,
    actorLineColor: faint,
    edgeLabelBackground: page,
    clusterBkg: page,
    clusterBorder: faint,
    noteBkgColor: note,
    noteBorderColor: faint,
    noteTextColor: text,
  },
});

async function draw({ id, source, config }) {
  mermaid.initialize(config);
  return (await mermaid.render(id, source)).svg;
}

const browser = await launchBrowser();
const page = await browser.newPage();
await page.addScriptTag({ path: `${modules}/mermaid/dist/mermaid.min.js` });
// Mermaid measures its labels, so it needs the site's font.
const font = readFileSync(`${modules}/vitepress/dist/client/theme-default/fonts/inter-roman-latin.woff2`, "base64");
await page.evaluate(async (font) => {
  document.fonts.add(await new FontFace("Inter", `url(data:font/woff2;base64,${font})`, { weight: "100 900" }).load());
}, font);

const directory = process.argv[2];
const diagrams = {};
let count = 0;
for (const file of readdirSync(directory, { recursive: true }).filter((name) => name.endsWith(".md"))) {
  for (const [, source] of readFileSync(path.join(directory, file), "utf8").matchAll(/^```mermaid\n(.*?)^```/gms)) {
    diagrams[source] = "";
    for (const [scheme, palette] of Object.entries(palettes)) {
      const input = { id: `diagram-${count++}`, source, config: configuration(palette) };
      const svg = await page.evaluate(draw, input).catch((cause) => {
        throw new Error(`${file} has an invalid diagram`, { cause });
      });
      diagrams[source] += `<div class="only-${scheme}">${svg}</div>`;
    }
  }
}
await browser.close();
console.log(JSON.stringify(diagrams));
