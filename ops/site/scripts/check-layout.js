// Usage: node check-layout.js HTML-DIRECTORY
// Opens the pages in Chromium at the widths of a phone and a laptop, in both color schemes, and fails if anything is
// cut off or illegible. The pages of Javadoc, Sphinx and TypeDoc have those tools' layouts, and are not checked.
import { readdirSync } from "node:fs";
import path from "node:path";
import { launchBrowser } from "./browser.js";

/** Runs in the page, and returns its faults. */
async function inspect() {
  const minFontPixels = 9;
  const faults = [];
  const report = (element, fault) =>
    faults.push(`<${element.localName}> ${fault}: ${(element.src ?? element.textContent).trim().slice(0, 60)}`);
  const visible = (selector) => [...document.querySelectorAll(selector)].filter((e) => e.checkVisibility());
  const exceeds = (inner, outer) => inner.left < outer.left - 1 || inner.right > outer.right + 1;

  for (const panel of document.querySelectorAll("[role=tabpanel]")) panel.hidden = false;
  for (const details of document.querySelectorAll("details")) details.open = true;
  await document.fonts.ready;

  const root = document.documentElement;
  if (root.scrollWidth > root.clientWidth) faults.push("the page scrolls sideways");
  if (visible(".vp-doc h1").length === 0) faults.push("the page has no title");
  for (const element of visible(".vp-doc :not(svg *, pre span), .VPNavBar a")) {
    if (exceeds(element.getBoundingClientRect(), { left: 0, right: root.clientWidth })) {
      report(element, "leaves the screen");
    } else if (element.scrollWidth > element.clientWidth + 1 && getComputedStyle(element).overflowX !== "visible") {
      report(element, "is cut off");
    }
  }
  for (const cell of visible(".vp-doc td")) {
    if (cell.textContent.length > 80 && cell.clientWidth < 140) report(cell, "is too narrow for its text");
  }
  for (const image of visible(".vp-doc img")) {
    if (image.naturalWidth === 0) report(image, "did not load");
  }
  for (const label of visible(".diagram text, .diagram p")) {
    const svg = label.closest("svg");
    const frame = svg.getBoundingClientRect();
    const pixels = (parseFloat(getComputedStyle(label).fontSize) * frame.width) / svg.viewBox.baseVal.width;
    if (pixels < minFontPixels) report(label, `has letters of ${pixels.toFixed(1)} px, so narrow its diagram`);
    const clip = label.closest("foreignObject")?.getBoundingClientRect() ?? frame;
    if (exceeds(label.getBoundingClientRect(), clip)) report(label, "is cut off");
  }
  return faults;
}

const directory = process.argv[2];
const files = readdirSync(directory, { recursive: true }).filter(
  (file) => file.endsWith(".html") && !/api\/(java|python|typescript)\/|404\.html/.test(file),
);
if (files.length === 0) throw new Error(`${directory} has no pages`);

const browser = await launchBrowser();
const page = await browser.newPage({ baseURL: "http://localhost", reducedMotion: "reduce" });
function fail(message) {
  console.error(`${new URL(page.url()).pathname}: ${message}`);
  process.exitCode = 1;
}
page.on("pageerror", fail);
page.on("console", (message) => message.type() === "error" && fail(message.text()));
const fileOf = (request) => path.join(directory, new URL(request.url()).pathname);
await page.route("**", (route) => route.fulfill({ path: fileOf(route.request()) }));

for (const file of files) {
  await page.goto(file);
  await page.waitForFunction(() => document.getElementById("app").__vue_app__);
  for (const width of [390, 1360]) {
    await page.setViewportSize({ width, height: 850 });
    for (const scheme of ["dark", "light"]) {
      await page.evaluate((dark) => document.documentElement.classList.toggle("dark", dark), scheme === "dark");
      const faults = await page.evaluate(inspect);
      for (const fault of faults.slice(0, 3)) fail(`${width} px, ${scheme}: ${fault}`);
    }
  }
}
await browser.close();
console.log(`checked the layout of ${files.length} pages`);
