package httpjson

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// field decodes one value into a request. It returns the violated rule, or "" on success.
type field func(v value) (rule string)

// fields maps the field names of a request to their decoders.
type fields map[string]field

// value is a request field before decoding: either raw JSON or, if text is not nil, a query parameter.
type value struct {
	raw  json.RawMessage
	text *string
}

// string decodes a string. It rejects lone surrogates, which encoding/json would silently replace with
// U+FFFD, yielding a different lock name.
func (v value) string() (s, rule string) {
	if v.text != nil {
		return *v.text, ""
	}
	quoted := len(v.raw) > 0 && v.raw[0] == '"'
	if quoted && !bytes.Contains(v.raw, []byte(`\`)) {
		return string(v.raw[1 : len(v.raw)-1]), "" // readBody has checked the syntax and the encoding
	}
	if !quoted || json.Unmarshal(v.raw, &s) != nil {
		return "", "must be a string"
	}
	if hasLoneSurrogate(v.raw) {
		return "", "must be valid Unicode: it contains an unpaired surrogate (\\uD800 to \\uDFFF)"
	}
	return s, ""
}

// hasLoneSurrogate reports whether a valid JSON string contains an unpaired surrogate escape.
func hasLoneSurrogate(raw []byte) bool {
	high := false // the previous escape was a high surrogate
	for i := 0; i < len(raw); {
		if raw[i] != '\\' {
			if high {
				return true
			}
			i++
			continue
		}
		if raw[i+1] != 'u' {
			if high {
				return true
			}
			i += 2
			continue
		}
		u, _ := strconv.ParseUint(string(raw[i+2:i+6]), 16, 16)
		low := u >= 0xdc00 && u <= 0xdfff
		if high != low {
			return true
		}
		high = u >= 0xd800 && u <= 0xdbff
		i += 6
	}
	return high
}

// bounds is an integer field's valid range, used only in error messages. This package rejects values that do
// not fit the field's type; package core checks the range, for HTTP and gRPC alike.
type bounds struct {
	min, max uint64
	note     string
}

var (
	ttlBounds      = bounds{uint64(core.MinTTL / time.Millisecond), uint64(core.MaxTTL / time.Millisecond), ""}
	fastTTLBounds  = bounds{uint64(fast.MinTTL.Milliseconds()), uint64(fast.MaxTTL.Milliseconds()), ""}
	tokenBounds    = bounds{1, core.MaxToken, ""}
	permitsBounds  = bounds{1, core.MaxPermits, ""}
	waitBounds     = bounds{0, maxWaitMS, " over HTTP"}
	delayBounds    = bounds{0, core.MaxLockDelayMS, ""}
	minHoldBounds  = bounds{0, core.MaxMinHoldMS, ""}
	describeBounds = bounds{0, core.MaxDescribeWaitMS, ""}
	pageBounds     = bounds{1, core.MaxPageSize, ""}
	sessionsBounds = bounds{1, core.MaxSessions, ""}
)

func (b bounds) rule(is string) string {
	return fmt.Sprintf("must be a whole number, %d to %d%s (is %s)", b.min, b.max, b.note, clip(is))
}

// number decodes an unsigned decimal integer. Quoted numbers are rejected.
func (v value) number(b bounds, bits int) (uint64, string) {
	s := string(v.raw)
	if v.text != nil {
		s = *v.text
		if s == "" {
			return 0, b.rule("empty")
		}
	}
	n, err := strconv.ParseUint(s, 10, bits)
	if err != nil {
		return 0, b.rule(s)
	}
	return n, ""
}

func clip(s string) string {
	if len(s) > 40 {
		return s[:40] + "…"
	}
	return s
}

func text(p *string) field {
	return func(v value) (rule string) {
		*p, rule = v.string()
		return rule
	}
}

func u64(p *uint64, b bounds) field {
	return func(v value) (rule string) {
		*p, rule = v.number(b, 64)
		return rule
	}
}

func u32(p *uint32, b bounds) field {
	return func(v value) string {
		n, rule := v.number(b, 32)
		*p = uint32(n)
		return rule
	}
}

func optU64(p **uint64, b bounds) field {
	return func(v value) string {
		n, rule := v.number(b, 64)
		*p = &n
		return rule
	}
}

func optU32(p **uint32, b bounds) field {
	return func(v value) string {
		n, rule := v.number(b, 32)
		n32 := uint32(n)
		*p = &n32
		return rule
	}
}

func boolean(p *bool) field {
	return func(v value) string {
		if json.Unmarshal(v.raw, p) != nil {
			return fmt.Sprintf("must be true or false (is %s)", clip(string(v.raw)))
		}
		return ""
	}
}

func holdRefs(p *[]*lockv1.HoldRef) field {
	return func(v value) string {
		var entries []map[string]json.RawMessage
		if json.Unmarshal(v.raw, &entries) != nil {
			return "must be an array of objects with name and token"
		}
		for i, entry := range entries {
			h := &lockv1.HoldRef{}
			fs := fields{"name": text(&h.Name), "token": u64(&h.Token, tokenBounds)}
			for _, key := range slices.Sorted(maps.Keys(entry)) {
				if err := fs.set(key, value{raw: entry[key]}, map[string]bool{}); err != nil {
					return fmt.Sprintf("entry %d: %v", i, err)
				}
			}
			*p = append(*p, h)
		}
		return ""
	}
}

var modeNames = map[string]lockv1.Mode{
	"exclusive": lockv1.Mode_MODE_EXCLUSIVE, "shared": lockv1.Mode_MODE_SHARED, "counted": lockv1.Mode_MODE_COUNTED,
}

func mode(p *lockv1.Mode) field {
	return func(v value) string {
		s, _ := v.string()
		m, ok := modeNames[s]
		if !ok {
			return fmt.Sprintf(`must be "exclusive", "shared" or "counted" (is %s)`, clip(string(v.raw)))
		}
		*p = m
		return ""
	}
}

func tier(p *lockv1.Tier) field {
	return func(v value) string {
		switch s, _ := v.string(); s {
		case "strict":
			*p = lockv1.Tier_TIER_STRICT
		case "fast":
			*p = lockv1.Tier_TIER_FAST
		default:
			return fmt.Sprintf(`must be "strict" or "fast" (is %s)`, clip(cmp.Or(string(v.raw), s)))
		}
		return ""
	}
}

func modeName(m lockv1.Mode) string {
	switch m {
	case lockv1.Mode_MODE_EXCLUSIVE:
		return "exclusive"
	case lockv1.Mode_MODE_SHARED:
		return "shared"
	case lockv1.Mode_MODE_COUNTED:
		return "counted"
	}
	return ""
}

// readBody decodes a body that consists of one JSON object with known fields. A null value counts as unset.
func readBody(w http.ResponseWriter, r *http.Request, fs fields, limit int64) error {
	b, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	var tooBig *http.MaxBytesError
	if errors.As(err, &tooBig) {
		return &fieldErr{"", fmt.Sprintf("the body must be at most %d bytes", limit)}
	}
	if err != nil {
		return &fieldErr{"", "the body could not be read: " + err.Error()}
	}
	if r.URL.RawQuery != "" {
		return &fieldErr{"", "this call takes its fields in a JSON body, not in the query"}
	}
	if !utf8.Valid(b) {
		// encoding/json would substitute U+FFFD, yielding a different lock name.
		return &fieldErr{"", "the body must be UTF-8"}
	}
	d := json.NewDecoder(bytes.NewReader(b))
	if t, err := d.Token(); err != nil || t != json.Delim('{') {
		return &fieldErr{"", "the body must be one JSON object"}
	}
	seen := map[string]bool{}
	for d.More() {
		t, err := d.Token()
		name, ok := t.(string)
		if err != nil || !ok {
			return &fieldErr{"", "the body must be one JSON object: " + fmt.Sprint(err)}
		}
		var v value
		if err := d.Decode(&v.raw); err != nil {
			return &fieldErr{
				name, "the body must be one JSON object: the value of " + strconv.Quote(clip(name)) + " is not JSON",
			}
		}
		if err := fs.set(name, v, seen); err != nil {
			return err
		}
	}
	if _, err := d.Token(); err != nil {
		return &fieldErr{"", "the body must be one JSON object: unexpected end of input"}
	}
	if _, err := d.Token(); err != io.EOF {
		return &fieldErr{"", "the body must be one JSON object and nothing after it"}
	}
	return nil
}

// readQuery decodes query parameters. Unlike URL.Query, it reports malformed parameters instead of dropping
// them.
func readQuery(r *http.Request, fs fields) error {
	seen := map[string]bool{}
	for part := range strings.SplitSeq(r.URL.RawQuery, "&") {
		if part == "" {
			continue
		}
		key, val, _ := strings.Cut(part, "=")
		name, err := url.QueryUnescape(key)
		if err != nil || !utf8.ValidString(name) {
			const format = "the query is malformed: the parameter name %q is not percent-encoded UTF-8"
			return &fieldErr{"", fmt.Sprintf(format, clip(key))}
		}
		s, err := url.QueryUnescape(val)
		if fs[name] != nil && (err != nil || !utf8.ValidString(s)) {
			return fieldError(name, fmt.Sprintf("must be percent-encoded UTF-8 (is %q)", clip(val)))
		}
		if err := fs.set(name, value{text: &s}, seen); err != nil {
			return err
		}
	}
	return nil
}

func (fs fields) set(name string, v value, seen map[string]bool) error {
	f := fs[name]
	if f == nil {
		return &fieldErr{clip(name), fmt.Sprintf("unknown field %q; valid fields are %s", clip(name),
			strings.Join(slices.Sorted(maps.Keys(fs)), ", "))}
	}
	if seen[name] {
		return fieldError(name, "must be given once")
	}
	seen[name] = true
	if string(v.raw) == "null" && v.text == nil {
		return nil
	}
	if rule := f(v); rule != "" {
		return fieldError(name, rule)
	}
	return nil
}
