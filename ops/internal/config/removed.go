package config

import "fmt"

// replacements maps the path of each removed setting to its replacement. The changelog has the upgrade step of each.
var replacements = map[string]string{
	"limits.ops": "limits.calls, which counts a call on a stream as 1 and a unary request as 13",
}

// unknownSetting describes a path that is not a setting. The hint applies unless the setting was removed.
func unknownSetting(path, hint string) string {
	if replacement, ok := replacements[path]; ok {
		return fmt.Sprintf("%s was removed; use %s", path, replacement)
	}
	return "unknown setting " + path + hint
}
