// Command reference generates docs/reference/config.md from the comments of config.Config.
package main

import (
	"flag"
	"log"
	"os"

	"github.com/mortise-lock/mortise/ops/internal/config"
)

func main() {
	source := flag.String("source", "settings.go", "file with the struct")
	out := flag.String("out", "", "page to write")
	flag.Parse()
	src, err := os.ReadFile(*source)
	if err != nil {
		log.Fatal(err)
	}
	page, err := config.Reference(src)
	if err != nil {
		log.Fatal(err)
	}
	if err := os.WriteFile(*out, page, 0o644); err != nil {
		log.Fatal(err)
	}
}
