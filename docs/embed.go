// Package docs embeds the documents, so that the console can serve those of its own build.
package docs

import "embed"

// Files has the Markdown files of this directory, under their relative paths.
//
//go:embed *.md */*.md
var Files embed.FS
