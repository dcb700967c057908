import { readdirSync } from "node:fs";
import path from "node:path";
import { slug } from "github-slugger";
import { defineConfig } from "vitepress";
import { pagePath, read, repository, srcDir } from "./documents.js";
import { hangingIndent, plugins } from "./plugins.js";

// GitHub Pages serves a project's site under the name of its repository.
const base = "/mortise/";

/** Returns the sidebar's entry for a document. Its text is the document's title by default. */
function page(file, text = read(file).match(/^# (.+)/m)[1]) {
  return { text, link: "/" + pagePath(file) };
}

/** Returns the entries for the documents of a directory, in the order of the last link to each in `index`. */
function pages(directory, index) {
  const position = (file) => (index ? read(index).lastIndexOf(`(${path.relative(path.dirname(index), file)})`) : 0);
  return readdirSync(path.join(srcDir, directory))
    .map((name) => `${directory}/${name}`)
    .filter((file) => file.endsWith(".md") && file !== index)
    .sort((a, b) => position(a) - position(b))
    .map((file) => page(file));
}

const cliIndex = "api/cli/index.md";
const httpIndex = "api/http/index.md";

// With a target, the browser loads the pages of the other generators, which VitePress's router does not know.
const references = [
  page(cliIndex, "CLI"),
  page(httpIndex, "HTTP"),
  page("api/go/sdk.md", "Go"),
  { text: "Java", link: "/api/java/index.html", target: "_self" },
  { text: "Python", link: "/api/python/index.html", target: "_self" },
  { text: "TypeScript", link: "/api/typescript/modules/mortise-lock.html", target: "_self" },
];

const section = (text, items) => ({ text, items, collapsed: true });

export default defineConfig({
  title: "Mortise",
  description: "A distributed lock service with fencing tokens",
  head: [["link", { rel: "icon", href: `${base}logo.svg` }]],
  base,
  srcDir,
  srcExclude: ["public/**"],
  outDir: `.build/html${base}`,
  cacheDir: ".build/cache",
  rewrites: pagePath,
  router: { prefetchLinks: false }, // the sidebar would load dozens of pages
  // build.sh checks the links of the finished site, including the anchors and the navigation, which VitePress omits.
  ignoreDeadLinks: true,
  vite: { build: { chunkSizeWarningLimit: 2000 } }, // in kB; the search index is one chunk, and loads on demand
  markdown: {
    anchor: { slugify: (heading) => slug(heading) },
    languageAlias: { haproxy: "ini" },
    theme: { light: "github-light-default", dark: "github-dark-default" },
    codeTransformers: [hangingIndent],
    config: (md) => plugins.forEach((plugin) => md.use(plugin)),
  },
  themeConfig: {
    logo: "/logo.svg",
    search: { provider: "local", options: { detailedView: true } },
    outline: [2, 3],
    nav: [page("docs/quickstart.md"), page("docs/README.md", "Guides"), { text: "Reference", items: references }],
    socialLinks: [{ icon: "github", link: repository }],
    footer: { message: "Mortise is licensed under Apache-2.0." },
    sidebar: {
      "/api/cli/": [
        page("docs/use/cli.md", "Back to the CLI guide"),
        { ...page(cliIndex), items: pages("api/cli", cliIndex) },
      ],
      "/api/http/": [
        page("docs/use/http-api.md", "Back to the HTTP guide"),
        { ...page(httpIndex), items: pages("api/http", httpIndex) },
      ],
      "/api/go/": [page("docs/use/go.md", "Back to the Go guide"), { text: "Go API", items: pages("api/go") }],
      "/": [
        page("README.md", "Overview"),
        page("docs/quickstart.md"),
        page("docs/tutorial.md", "Tutorial"),
        page("docs/README.md", "All guides"),
        section("Using locks", pages("docs/use", "docs/README.md")),
        section("Operating a cluster", pages("docs/operate", "docs/README.md")),
        section("Reference", [
          page(cliIndex),
          page(httpIndex),
          ...pages("docs/reference", "docs/README.md"),
          page("docs/glossary.md"),
        ]),
        section("Internals", [page("ARCHITECTURE.md"), ...pages("docs/internals", "ARCHITECTURE.md")]),
        section("Project", [page("CONTRIBUTING.md"), page("RELEASING.md"), page("SECURITY.md"), page("CHANGELOG.md")]),
      ],
    },
  },
});
