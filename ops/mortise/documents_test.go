package main

import (
	"errors"
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/pflag"
)

var (
	// A command is at the start of a line, after a shell operator, or at the start of a code span.
	documentedCommand = regexp.MustCompile("(?m)(^ *|`|\\$\\(|; do |-- )(?:bin/)?mortise ([a-z](?:[^`\\n]|\\\\\\n)*)")
	quotedWords       = regexp.MustCompile(`'[^']*'|"[^"]*"`)
	commandEnd        = regexp.MustCompile(` (\||\d?>).*`)
	numberPlaceholder = regexp.MustCompile(`\b(N|TOKEN)\b`)
)

// TestDocumentedCommands parses every command in the documents. One in a code span may omit its arguments.
func TestDocumentedCommands(t *testing.T) {
	repository, found := os.DirFS("../.."), 0
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md"} {
		docs, _ := fs.Glob(repository, pattern) // fails only for a malformed pattern
		for _, doc := range docs {
			text, err := fs.ReadFile(repository, doc)
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range documentedCommand.FindAllStringSubmatch(string(text), -1) {
				found++
				line := commandEnd.ReplaceAllString(quotedWords.ReplaceAllString(m[2], "text"), "")
				line = numberPlaceholder.ReplaceAllString(line, "1")
				if m[1] == "`" {
					err = validPrefix(line)
				} else {
					err = valid(line)
				}
				if err != nil {
					t.Errorf("%s: mortise %s: %v", doc, m[2], err)
				}
			}
		}
	}
	if found < 200 {
		t.Errorf("found only %d commands", found)
	}
}

// validPrefix is valid for a command whose arguments may be missing.
func validPrefix(line string) error {
	root := newRoot()
	root.InitDefaultHelpCmd()
	cmd, rest, err := root.Find(cli.JoinOptionalValues(strings.Fields(line)))
	if err != nil {
		return err
	}
	err = cmd.ParseFlags(rest)
	if _, lacksValue := errors.AsType[*pflag.ValueRequiredError](err); lacksValue {
		return nil
	} else if err != nil || cmd.Flags().NArg() == 0 {
		return err
	}
	return cmd.ValidateArgs(cmd.Flags().Args())
}
