package admincmd

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
)

func TestParsePolicyRejects(t *testing.T) {
	for text, want := range map[string]string{
		"":                                     "identities must have at least one entry",
		"identities:\n- name: a\n  grant: []":  "line 3: field grant not found in type Identity",
		"identities: [null]":                   "identities[0].name must be",
		"identities: [{name: a}]\n---\nx: 1\n": "one YAML document",
		"identities: [{name: a, grants: [null]}]":                      "prefix must be set",
		"identities: [{name: a, grants: [{prefix: , verbs: [read]}]}]": "prefix must be set",
	} {
		if _, err := parsePolicy([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

// The policy of the guide is valid, and survives policy show and policy apply.
func TestDocumentedPolicy(t *testing.T) {
	guide, err := os.ReadFile("../../../../docs/operate/access.md")
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(guide), "```yaml\n")
	text, _, _ = strings.Cut(text, "```")
	doc, err := parsePolicy([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	doc.Identities[0].Name = "007" // must stay a string
	var shown bytes.Buffer
	if err := writePolicy(&shown, doc); err != nil {
		t.Fatal(err)
	}
	if again, err := parsePolicy(shown.Bytes()); err != nil || !proto.Equal(again, doc) {
		t.Errorf("the output of policy show differs (%v):\n%s", err, &shown)
	}
}
