package cli

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

func TestRunbookCommandsParse(t *testing.T) {
	text, err := os.ReadFile("../../../docs/runbook.md")
	if err != nil {
		t.Fatal(err)
	}
	lines := regexp.MustCompile(`(?m)^mortise (.*)$`).FindAllStringSubmatch(string(text), -1)
	for _, line := range lines {
		if err := valid(strings.ReplaceAll(line[1], "TOKEN", "1")); err != nil {
			t.Errorf("%s: %v", line[0], err)
		}
	}
	if len(lines) < 20 {
		t.Errorf("found only %d commands", len(lines))
	}
}

func TestCompareHashes(t *testing.T) {
	// Each digit is the hash of one replica, and - is a replica without one. Nodes are named by their position.
	for hashes, want := range map[string]string{
		"111": "equal", "1-1": "incomplete", "--1": "incomplete", "121": "diverged b", "12-": "diverged a b",
		"123": "diverged a b c", "1121-": "diverged c", "112--": "diverged a b c",
	} {
		r := new(placementv1.VerifyShardResponse)
		for i, digit := range hashes {
			h := &placementv1.ReplicaHash{Node: string(rune('a' + i))}
			if digit != '-' {
				h.Hash = new(uint64(digit))
			}
			r.Replicas = append(r.Replicas, h)
		}
		s := compareHashes(1, r)
		if got := strings.Join(slices.Insert(s.Diverged, 0, s.Result), " "); got != want {
			t.Errorf("%s: got %q, want %q", hashes, got, want)
		}
	}
}
