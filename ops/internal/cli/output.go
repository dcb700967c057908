package cli

import (
	"fmt"
	"strings"
	"text/tabwriter"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// Print writes v as JSON with -o json. Otherwise it writes the sections, such as strings and tables, with a blank line
// between those that are not empty.
func (a *App) Print(v any, sections ...any) error {
	_, err := a.Out.Write(a.format(v, sections))
	return err
}

// Printf is like Print for one line of text.
func (a *App) Printf(v any, format string, args ...any) error {
	return a.Print(v, fmt.Sprintf(format, args...))
}

func (a *App) format(v any, sections []any) []byte {
	if a.output == "json" {
		return JSON(v, a.seen, "  ")
	}
	var texts []string
	for _, s := range sections {
		if text := strings.TrimSuffix(fmt.Sprint(s), "\n"); text != "" {
			texts = append(texts, text+"\n")
		}
	}
	return []byte(strings.Join(texts, "\n"))
}

// A Table is text in aligned columns.
type Table struct{ lines []string }

// NewTable returns a table with the column names in header, which are separated by spaces.
func NewTable(header string) *Table { return &Table{[]string{strings.ReplaceAll(header, " ", "\t")}} }

// Blank is a cell that continues the one above it.
const Blank = " "

// Add appends a row. A float64 is a rate, a []string a list, and a bool "yes" or "no". Nil and "" become a dash.
func (t *Table) Add(cells ...any) {
	texts := make([]string, len(cells))
	for i, c := range cells {
		switch c := c.(type) {
		case nil:
		case float64:
			texts[i] = Rate(c)
		case []string:
			texts[i] = List(c)
		case bool:
			texts[i] = map[bool]string{true: "yes", false: "no"}[c]
		case protoreflect.Enum:
			texts[i] = enumName(c)
		default:
			texts[i] = fmt.Sprint(c)
		}
		texts[i] = OrDash(texts[i])
	}
	t.lines = append(t.lines, strings.Join(texts, "\t"))
}

// If returns the cell if its value is known, and otherwise nil.
func If(known bool, cell any) any {
	if known {
		return cell
	}
	return nil
}

// IfSet returns the cell of an optional field.
func IfSet[T any](p *T) any {
	if p == nil {
		return nil
	}
	return *p
}

func (t *Table) String() string { return Align(t.lines) }

// IfAny returns the table as text, or "" if it has no rows.
func (t *Table) IfAny() string {
	if len(t.lines) == 1 {
		return ""
	}
	return t.String()
}

// Align aligns the tab-separated cells of lines.
func Align(lines []string) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, strings.Join(lines, "\n"))
	_ = w.Flush() // a Builder does not fail
	return b.String()
}
