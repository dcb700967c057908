package teamfile

import (
	"fmt"
	"strings"

	"github.com/mortise-lock/mortise/proto/textfile"
)

// clusterDigits is the length of the cluster's part of a revision.
const clusterDigits = 8

// A Revision identifies a state of a cluster's settings, and is written as 3f9a01c2/41. The zero value is no revision.
type Revision struct {
	// Cluster is the start of the cluster's ID. It is empty if only the generation was given.
	Cluster string
	// Generation is that of a placement map.
	Generation uint64
}

// NewRevision returns the revision of a cluster's settings at a generation of its map.
func NewRevision(clusterID string, generation uint64) Revision {
	return Revision{clusterID[:min(len(clusterID), clusterDigits)], generation}
}

// Of reports whether r can be a revision of the cluster.
func (r Revision) Of(clusterID string) bool { return strings.HasPrefix(clusterID, r.Cluster) }

func (r Revision) String() string {
	if r.Generation == 0 {
		return ""
	}
	return strings.TrimPrefix(fmt.Sprintf("%s/%d", r.Cluster, r.Generation), "/")
}

// MarshalText implements encoding.TextMarshaler.
func (r Revision) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// UnmarshalText accepts the result of String, or a generation alone.
func (r *Revision) UnmarshalText(text []byte) error {
	cluster, number, found := strings.Cut(keyword(string(text)), "/")
	if !found {
		cluster, number = "", cluster
	}
	generation, err := textfile.Uint(number, 64)
	if err != nil || generation == 0 || found && len(cluster) != clusterDigits ||
		strings.Trim(cluster, "0123456789abcdef") != "" {
		return fmt.Errorf("must be as in 'mortise settings history', such as 3f9a01c2/41, got %.40q", text)
	}
	*r = Revision{cluster, generation}
	return nil
}
