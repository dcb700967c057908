package cli

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/proto/textfile"
)

// normalizeFlags makes the flags of c and of all commands below it parse their values as package textfile does. By
// itself, pflag reads 010 as 8, and refuses 7d.
func normalizeFlags(c *cobra.Command) {
	for _, set := range []*pflag.FlagSet{c.Flags(), c.PersistentFlags()} {
		set.VisitAll(func(f *pflag.Flag) {
			normalize := normalizers[f.Value.Type()]
			if _, isDirectory := f.Annotations[cobra.BashCompSubdirsInDir]; isDirectory {
				normalize = func(path string) (any, error) { return path, config.CheckPath("", path) }
			}
			if _, done := f.Value.(normalizedValue); done || normalize == nil {
				return
			}
			f.Value = normalizedValue{f.Value, normalize}
			if slices.Contains([]string{"0s", "[]"}, f.DefValue) {
				f.DefValue = "" // the help omits these defaults only for pflag's own types
			}
		})
	}
	for _, child := range c.Commands() {
		normalizeFlags(child)
	}
}

// normalizers has the parser of each type of flag. pflag accepts the printed form of their results.
var normalizers = map[string]func(text string) (any, error){
	"bool":     func(text string) (any, error) { return textfile.Bool(text) },
	"boolfunc": func(text string) (any, error) { return textfile.Bool(text) },
	"int":      func(text string) (any, error) { return textfile.Int(text) },
	"int64":    func(text string) (any, error) { return textfile.Int(text) },
	"uint32":   func(text string) (any, error) { return textfile.Uint(text, 32) },
	"uint64":   func(text string) (any, error) { return textfile.Uint(text, 64) },
	"duration": func(text string) (any, error) { return textfile.Duration(text) },
	"stringSlice": func(text string) (any, error) {
		return listSeparator.ReplaceAllString(textfile.Trim(text), ","), nil
	},
}

// listSeparator includes line ends, because pflag drops all lines of a list but the first.
var listSeparator = regexp.MustCompile(`\s*[,\n]\s*`)

type normalizedValue struct {
	pflag.Value
	normalize func(text string) (any, error)
}

func (v normalizedValue) Set(text string) error {
	value, err := v.normalize(text)
	if err != nil {
		return valueError{err}
	}
	return v.Value.Set(fmt.Sprint(value))
}

// IsBoolFlag tells pflag whether the value can be omitted.
func (v normalizedValue) IsBoolFlag() bool { return strings.HasPrefix(v.Type(), "bool") }

// valueError continues a sentence that starts with the name of a flag.
type valueError struct{ error }

// Keyword returns the form in which a word from a fixed list is compared, such as the json of --output.
func Keyword(text string) string { return strings.ToLower(textfile.Trim(text)) }
