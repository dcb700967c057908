package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/mortise-lock/mortise/proto/textfile"
)

// unexpanded matches what a shell, systemd or Kubernetes would replace in one element of a path.
var unexpanded = regexp.MustCompile(`\$[{(]?[A-Za-z_]\w*[})]?|^%[A-Za-z]$|%[A-Za-z_]{2}\w+%`)

// CheckPath refuses a path with a ~, a variable or quotes, which would become part of a file's name. It accepts a name
// that already exists, so that stored data can be opened. A relative path starts at the directory base. The error
// continues a sentence that starts with the name of the setting.
func CheckPath(base, path string) error {
	elements := strings.Split(path, "/")
	for i, element := range elements {
		var err error
		switch variable := unexpanded.FindString(element); {
		case i == 0 && strings.IndexAny(element, `"'`) == 0:
			err = errors.New("is in quotes; remove them")
		case i == 0 && strings.HasPrefix(element, "~"):
			err = errUnexpanded("~")
		case variable != "":
			err = errUnexpanded(variable)
		}
		if err != nil && !exists(under(base, strings.Join(elements[:i+1], "/"))) {
			return err
		}
	}
	return nil
}

func errUnexpanded(text string) error {
	return fmt.Errorf("has %q, which is not expanded; write the full path", text)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func under(base, path string) string {
	if base == "" || path == "" || filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(base, path)
}

// baseOf returns the directory at which a setting's relative path starts: that of the configuration file, or "" for the
// other sources.
func (l *loader) baseOf(setting string) string {
	if l.lines[setting] == 0 {
		return ""
	}
	return filepath.Dir(l.name)
}

// resolvePath checks and resolves the path of a setting. White space around it counts only if that name exists.
func (l *loader) resolvePath(setting, path string) string {
	base := l.baseOf(setting)
	if trimmed := textfile.Trim(path); trimmed != path && !exists(under(base, path)) {
		path = trimmed
	}
	if err := CheckPath(base, path); err != nil {
		l.errorAtSetting(setting, "%s %v", setting, err)
		l.badPaths = append(l.badPaths, setting)
	}
	return under(base, path)
}

// resolveLeaseFile is resolvePath for lease_file, which can also be the word none.
func (l *loader) resolveLeaseFile() {
	word := textfile.Trim(l.LeaseFile)
	isNew := !exists(under(l.baseOf("lease_file"), l.LeaseFile))
	if l.LeaseFile == "none" || isNew && strings.EqualFold(word, "none") {
		l.LeaseFile = "none"
		return
	}
	if _, err := textfile.Bool(word); err == nil && isNew {
		l.errorAtSetting("lease_file", "lease_file must be a path, got %q; use none to keep no such file", word)
	}
	l.LeaseFile = l.resolvePath("lease_file", l.LeaseFile)
}
