import { existsSync, readdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { slug } from "github-slugger";
import { defineConfig } from "vitepress";

const repository = "https://github.com/mortise-lock/mortise";
// GitHub Pages serves a project's site under the name of its repository.
const base = "/mortise/";
// build.sh copies the documents to this directory, under the paths that they have in the repository.
const srcDir = path.join(import.meta.dirname, "../.build/src");

const read = (file) => readFileSync(path.join(srcDir, file), "utf8");
const readmeAsIndex = (file) => file.replace(/README\.md$/, "index.md");

/** Returns the sidebar's entry for a document. Its text is the document's title by default. */
function page(file, text = read(file).match(/^# (.+)/m)[1]) {
  return { text, link: "/" + readmeAsIndex(file) };
}

/** Returns the entries for all documents of a directory, in the order of the last link to each in the document `index`. */
function pages(directory, index) {
  const position = (file) => (index ? read(index).lastIndexOf(`(${path.relative(path.dirname(index), file)})`) : 0);
  return readdirSync(path.join(srcDir, directory))
    .filter((name) => name.endsWith(".md"))
    .map((name) => `${directory}/${name}`)
    .sort((a, b) => position(a) - position(b))
    .map((file) => page(file));
}

/** Returns the site's address for a link in the document `from`. A file that is not a page is shown in the repository. */
function resolveLink(href, from) {
  if (/^(\w+:|#)/.test(href)) return href;
  const [, relative, anchor] = href.match(/^([^#]*)(.*)/);
  const file = path.join(path.dirname(from), relative);
  const isPage = file.endsWith(".md") && existsSync(path.join(srcDir, file));
  return (isPage ? "/" + readmeAsIndex(file) : `${repository}/blob/main/${file}`) + anchor;
}

/** A markdown-it plugin for documents that are written for GitHub. */
function githubDocuments(md) {
  md.core.ruler.push("github-documents", ({ tokens, env }) => {
    for (const token of tokens) {
      // The theme styles only fenced blocks, and not indented ones.
      if (token.type === "code_block") token.type = "fence";
      for (const child of token.children ?? []) {
        if (child.type === "link_open") child.attrSet("href", resolveLink(child.attrGet("href"), env.relativePath));
        // Without this attribute, Vue would evaluate {{ }} in the code.
        if (child.type === "code_inline") child.attrSet("v-pre", "");
      }
    }
  });
}

// With a target, the browser loads the pages of the other generators, which VitePress's router does not know.
const apiReferences = [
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
  rewrites: readmeAsIndex,
  // build.sh checks the links of the finished site, including the anchors and the navigation, which VitePress omits.
  ignoreDeadLinks: true,
  vite: { build: { chunkSizeWarningLimit: 2000 } }, // in kB; the search index is one chunk, and loads on demand
  markdown: {
    anchor: { slugify: (heading) => slug(heading) },
    languageAlias: { haproxy: "ini" },
    config: githubDocuments,
  },
  themeConfig: {
    logo: "/logo.svg",
    search: { provider: "local", options: { detailedView: true } },
    outline: [2, 3],
    nav: [
      page("docs/tutorial.md", "Tutorial"),
      { text: "API reference", items: apiReferences },
      { text: "GitHub", link: repository },
    ],
    sidebar: {
      "/api/go/": [page("docs/use/go.md", "Back to the Go guide"), { text: "Go API", items: pages("api/go") }],
      "/": [
        page("README.md", "Overview"),
        page("docs/tutorial.md", "Tutorial"),
        page("docs/README.md", "All guides"),
        section("Using locks", pages("docs/use", "docs/README.md")),
        section("Operating a cluster", pages("docs/operate", "docs/README.md")),
        section("Reference", [...pages("docs/reference", "docs/README.md"), page("docs/glossary.md")]),
        section("Internals", [page("ARCHITECTURE.md"), ...pages("docs/internals", "ARCHITECTURE.md")]),
        section("Project", [page("CONTRIBUTING.md"), page("SECURITY.md"), page("CHANGELOG.md")]),
      ],
    },
  },
});
