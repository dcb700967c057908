// Maps the repository's documents to the site's pages.
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";

export const repository = "https://github.com/mortise-lock/mortise";
// build.sh copies the documents to this directory, under the paths that they have in the repository.
export const srcDir = path.join(import.meta.dirname, "../.build/src");

// A link to the source of a generated reference leads to that reference.
const references = {
  "docs/reference/openapi.yaml": "api/http/index.md",
  "ops/mortise/testdata/help": "api/cli/index.md",
  "sdk/doc.go": "api/go/sdk.md",
};

export const read = (file) => readFileSync(path.join(srcDir, file), "utf8");

/** Returns the path of a document in the site, whose own index is the landing page. */
export const pagePath = (file) => (file === "README.md" ? "overview.md" : file.replace(/README\.md$/, "index.md"));

/** Returns the address for a link in the document `from`. A file that is not a page is shown in the repository. */
export function resolveLink(href, from) {
  if (/^(\w+:|#)/.test(href)) return href;
  const [, relative, anchor] = href.match(/^([^#]*)(.*)/);
  const target = path.join(path.dirname(from), relative);
  const file = references[target] ?? target;
  const isPage = file.endsWith(".md") && existsSync(path.join(srcDir, file));
  return (isPage ? "/" + pagePath(file) : `${repository}/blob/main/${file}`) + anchor;
}
