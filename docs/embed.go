// Package docs embeds the documents, so that the console can serve those of its own build.
package docs

import "embed"

// Files has the Markdown files of this directory and their figures, under their relative paths.
//
//go:embed *.md */*.md images/*.png reference/benchmarks/*.svg
var Files embed.FS
