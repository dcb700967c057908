package httpclient

import (
	"encoding/json"
	"fmt"
	"strconv"
)

type openRequest struct {
	Client string `json:"client"`
	TTLMS  int64  `json:"ttl_ms"`
}

// lockRequest is the body of Acquire, Release and Cancel.
type lockRequest struct {
	SessionID       string `json:"session_id,omitempty"`
	Name            string `json:"name"`
	Tier            string `json:"tier,omitempty"`
	RequestID       string `json:"request_id,omitempty"`
	Seq             uint64 `json:"seq,omitempty"`
	FirstIncomplete uint64 `json:"first_incomplete_seq,omitempty"`
	Token           uint64 `json:"token,omitempty"`
	Poll            bool   `json:"poll,omitempty"`
	WaitMS          int64  `json:"wait_ms,omitempty"`
}

type closeRequest struct {
	SessionID string   `json:"session_id"`
	Tags      []string `json:"tags,omitempty"`
	Names     []string `json:"names,omitempty"`
}

type keepAliveRequest struct {
	SessionID     string    `json:"session_id"`
	Holds         []holdRef `json:"holds,omitempty"`
	ChecksumBelow uint64    `json:"checksum_below,omitempty"`
	tags          []tagSum
}

type holdRef struct {
	Name  string `json:"name"`
	Token uint64 `json:"token"`
}

type tagSum struct {
	quotedTag []byte
	sum       uint64
}

// encode appends the tags itself, because encoding/json would allocate, quote and sort each key of a map.
func (r *keepAliveRequest) encode() []byte {
	b := encode(r)
	if len(r.tags) == 0 {
		return b
	}
	b = append(b[:len(b)-1], `,"tags":{`...)
	for i, t := range r.tags {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(append(b, t.quotedTag...), ':')
		b = strconv.AppendUint(b, t.sum, 10)
	}
	return append(b, "}}"...)
}

func encode(v any) []byte {
	b, _ := json.Marshal(v) // strings, integers and their structs cannot fail
	return b
}

// response has the fields of all responses.
type response struct {
	SessionID  string `json:"session_id"`
	LeaseForMS int64  `json:"lease_for_ms"`

	Granted bool   `json:"granted"`
	Queued  bool   `json:"queued"`
	Token   uint64 `json:"token"`
	Tag     string `json:"tag"`

	RenewedTags []string     `json:"renewed_tags"`
	ChangedTags []changedTag `json:"changed_tags"`
	Holds       []holdStatus `json:"holds"`
	Orphans     []orphan     `json:"orphans"`

	Error *rejection `json:"error"`
}

type changedTag struct {
	Tag      string   `json:"tag"`
	NextTag  string   `json:"next_tag"`
	Affected []uint64 `json:"affected"`
}

type holdStatus struct {
	State  string `json:"state"`
	Tag    string `json:"tag"`
	Reason string `json:"reason"`
}

type orphan struct {
	Name string `json:"name"`
	Seq  uint64 `json:"seq"`
}

// rejection is an error response of a gateway.
type rejection struct {
	Message      string `json:"message"`
	Reason       string `json:"reason"`
	RetryAfterMS int64  `json:"retry_after_ms"`
	status       int
}

func (r *rejection) Error() string {
	return fmt.Sprintf("%s (status %d, %s)", r.Message, r.status, r.Reason)
}
