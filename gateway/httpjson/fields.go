package httpjson

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/textfile"
)

// fields decodes JSON members or query parameters into a request.
type fields struct{ into protoreflect.Message }

// value is a request field before decoding: either raw JSON or, if text is not nil, a query parameter.
type value struct {
	raw  validJSON
	text *string
}

// string decodes a string. It rejects lone surrogates, which encoding/json would silently replace with
// U+FFFD, yielding a different lock name.
func (v value) string() (s, rule string) {
	if v.text != nil {
		return *v.text, ""
	}
	if !v.raw.isString() {
		return "", "must be a string"
	}
	if hasLoneSurrogate(v.raw) {
		return "", "must be valid Unicode: it contains an unpaired surrogate (\\uD800 to \\uDFFF)"
	}
	return string(v.raw.unquote()), ""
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

// integerBounds is keyed by a field's name or, for an exception, by its full name.
var integerBounds = map[string]bounds{
	"token":         {1, lockv1.MaxToken, ""},
	"claim":         {1, lockv1.MaxToken, ""},
	"seq":           {1, lockv1.MaxSeq, ""},
	"permits":       {1, lockv1.MaxPermits, ""},
	"limit":         {1, lockv1.MaxPermits, ""},
	"count":         {0, lockv1.MaxFindNames, ""},
	"page_size":     {1, core.MaxPageSize, ""},
	"max_sessions":  {1, core.MaxSessions, ""},
	"wait_ms":       {0, maxWaitMS, " over HTTP"},
	"ttl_ms":        millis(fast.MinTTL, fast.MaxTTL),
	"lock_delay_ms": millis(0, lockv1.MaxLockDelay),
	"min_hold_ms":   millis(0, lockv1.MaxMinHold),

	"first_incomplete_seq": {0, lockv1.MaxSeq, ""},
	"nonce":                {0, lockv1.MaxSeq, ""},
	"reservation_key":      {1, lockv1.MaxReservationKey, ""},
	"checksum_below":       {0, lockv1.MaxSeq, ""},

	"mortise.lock.v1.OpenSessionRequest.ttl_ms":   millis(lockv1.MinTTL, lockv1.MaxTTL),
	"mortise.lock.v1.DescribeRequest.wait_ms":     millis(0, lockv1.MaxDescribeWait),
	"mortise.lock.v1.FindFreeRequest.wait_ms":     millis(0, lockv1.MaxDescribeWait),
	"mortise.lock.v1.SetLimitRequest.limit":       {0, lockv1.MaxPermits, ""},
	"mortise.lock.v1.TakeOverRequest.min_hold_ms": millis(time.Millisecond, lockv1.MaxMinHold),
}

func millis(low, high time.Duration) bounds {
	return bounds{uint64(low.Milliseconds()), uint64(high.Milliseconds()), ""}
}

func (b bounds) rule(is string) string {
	return fmt.Sprintf("must be a whole number, %d to %d%s (is %s)", b.min, b.max, b.note, clip(is))
}

// number decodes an unsigned decimal integer. Quoted numbers are rejected.
func number[T uint32 | uint64](v value, b bounds) (T, string) {
	s := string(v.raw)
	if v.text != nil {
		s = cmp.Or(*v.text, "empty")
	}
	n, err := strconv.ParseUint(s, 10, 64)
	if err != nil && strings.ContainsAny(s, `".`) {
		return 0, b.rule(s) + "; write only digits, without quotes or a point"
	}
	if err != nil || n != uint64(T(n)) {
		return 0, b.rule(s)
	}
	return T(n), ""
}

func clip(s string) string {
	if len(s) > 40 {
		return s[:40] + "…"
	}
	return s
}

// grpcOnly lists the fields of requests that the HTTP API lacks.
var grpcOnly = []protoreflect.FullName{
	"mortise.lock.v1.ListRequest.with_waiters", "mortise.lock.v1.ListRequest.session",
	"mortise.lock.v1.ListRequest.order", "mortise.lock.v1.ListSessionsRequest.id",
	"mortise.lock.v1.ListRequest.reserved_by",
}

// inlined is the name of the field whose own fields are members of the request's object.
const inlined = "options"

// byName returns a field of the request, or nil if the HTTP API has none with that name.
func (fs fields) byName(name string) protoreflect.FieldDescriptor {
	own := fs.into.Descriptor().Fields()
	f := own.ByName(protoreflect.Name(name))
	if f == nil && own.ByName(inlined) != nil {
		f = own.ByName(inlined).Message().Fields().ByName(protoreflect.Name(name))
	}
	if f == nil || name == inlined || slices.Contains(grpcOnly, f.FullName()) {
		return nil
	}
	return f
}

// names returns the sorted names of the request's fields.
func (fs fields) names() (names []string) {
	all := fs.into.Descriptor().Fields()
	for i := range all.Len() {
		f := all.Get(i)
		if f.Name() == inlined {
			names = append(names, fields{fs.into.Get(f).Message()}.names()...)
		} else if fs.byName(string(f.Name())) != nil {
			names = append(names, string(f.Name()))
		}
	}
	slices.Sort(names)
	return names
}

// store decodes v into a field that byName returns for m. After a violation of the rule that it returns, m must be
// discarded.
func (v value) store(m protoreflect.Message, f protoreflect.FieldDescriptor) (rule string) {
	if f.ContainingMessage() != m.Descriptor() {
		m = m.Mutable(m.Descriptor().Fields().ByName(inlined)).Message()
	}
	switch {
	case f.IsMap():
		return v.checksums(m.Mutable(f).Map())
	case f.IsList() && f.Kind() == protoreflect.StringKind:
		return v.strings(m.Mutable(f).List())
	}
	var decoded any
	switch b := cmp.Or(integerBounds[string(f.FullName())], integerBounds[string(f.Name())]); f.Kind() {
	case protoreflect.StringKind:
		decoded, rule = v.string()
	case protoreflect.Uint64Kind:
		decoded, rule = number[uint64](v, b)
		if f.Name() == "seq" && string(v.raw) == "0" {
			return b.rule("0") // it would mean "no seq", so a client that counts from 0 could not retry safely
		}
	case protoreflect.Uint32Kind:
		decoded, rule = number[uint32](v, b)
	case protoreflect.EnumKind:
		decoded, rule = v.enum(f.Enum().Values())
	case protoreflect.BoolKind:
		is := string(v.raw) == "true"
		if !is && string(v.raw) != "false" {
			return fmt.Sprintf("must be true or false (is %s)", clip(string(v.raw)))
		}
		decoded = is
	default: // the only other type in a request
		return v.holdRefs(m.Mutable(f).List())
	}
	m.Set(f, protoreflect.ValueOf(decoded))
	return rule
}

// enum accepts the names of all values but the first, in lower case and without their prefix.
func (v value) enum(values protoreflect.EnumValueDescriptors) (protoreflect.EnumNumber, string) {
	s, _ := v.string()
	var names []string
	for i := 1; i < values.Len(); i++ {
		_, name, _ := strings.Cut(strings.ToLower(string(values.Get(i).Name())), "_")
		if name == s {
			return values.Get(i).Number(), ""
		}
		names = append(names, strconv.Quote(name))
	}
	return 0, fmt.Sprintf("must be %s or %s (is %s)",
		strings.Join(names[:len(names)-1], ", "), names[len(names)-1], clip(cmp.Or(string(v.raw), s)))
}

// checksums decodes KeepAliveRequest.tags.
func (v value) checksums(into protoreflect.Map) (rule string) {
	var sums map[string]uint64
	if json.Unmarshal(v.raw, &sums) != nil {
		return "must be an object that maps each tag to a whole number"
	}
	for tag, sum := range sums {
		into.Set(protoreflect.ValueOfString(tag).MapKey(), protoreflect.ValueOfUint64(sum))
	}
	return ""
}

func (v value) strings(list protoreflect.List) (rule string) {
	if !v.raw.isArray() {
		return "must be an array of strings"
	}
	for i, entry := range v.raw.elements() {
		s, rule := value{raw: entry}.string()
		if rule != "" {
			return fmt.Sprintf("entry %d: %s", i, rule)
		}
		list.Append(protoreflect.ValueOfString(s))
	}
	return ""
}

func (v value) holdRefs(list protoreflect.List) (rule string) {
	// An invalid entry ends the decoding, so that the result is no larger than a few times the request.
	if !v.raw.isArray() {
		return "must be an array of objects with name and token"
	}
	for i, entry := range v.raw.elements() {
		h := list.AppendMutable().Message().Interface().(*lockv1.HoldRef)
		if err := (fields{h.ProtoReflect()}).readObject(entry, "it"); err != nil {
			return fmt.Sprintf("entry %d: %s", i, status.Convert(err).Message())
		} else if h.Name == "" || h.Token == 0 {
			return fmt.Sprintf("entry %d: must have a name and a token", i)
		}
	}
	return ""
}

// readBody decodes a body of at most limit bytes.
func readBody(w http.ResponseWriter, r *http.Request, fs fields, limit int64) error {
	b, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	var tooBig *http.MaxBytesError
	if errors.As(err, &tooBig) {
		return errBodyTooLarge(limit)
	}
	if err != nil {
		return invalid("", "the body could not be read: "+err.Error())
	}
	if r.URL.RawQuery != "" {
		return invalid("", "this call takes its fields in a JSON body, not in the query")
	}
	// RFC 8259 requires UTF-8, and lets a parser ignore a byte order mark. Decoding UTF-16 would replace a lone
	// surrogate, yielding a different lock name.
	body, err := parseJSON(bytes.TrimPrefix(b, []byte("\ufeff")))
	if err != nil && textfile.Check(b) != nil {
		return invalid("", "the body must be UTF-8")
	}
	if err != nil {
		return invalid("", "the body must be one JSON object and nothing after it: "+err.Error())
	}
	return fs.decode(body)
}

func errBodyTooLarge(limit int64) error {
	return invalid("", fmt.Sprintf("the body must be at most %d bytes", limit))
}

// decode decodes a body that consists of one JSON object with known fields. A null value counts as unset.
func (fs fields) decode(b validJSON) error {
	if !utf8.Valid(b) {
		// encoding/json would substitute U+FFFD, yielding a different lock name.
		return invalid("", "the body must be UTF-8")
	}
	if err := fs.readObject(b, "the body"); err != nil {
		return err
	}
	if acquire, ok := fs.into.Interface().(*lockv1.AcquireRequest); ok && acquire.GetWaitMs() > maxWaitMS {
		return fieldError("wait_ms", integerBounds["wait_ms"].rule(strconv.FormatUint(acquire.GetWaitMs(), 10)))
	}
	return nil
}

// readObject decodes a value that errors call subject.
func (fs fields) readObject(v validJSON, subject string) error {
	if !v.isObject() {
		return invalid("", subject+" must be one JSON object")
	}
	seen := map[string]bool{}
	for name, raw := range v.members() {
		if err := fs.set(string(name), value{raw: raw}, seen); err != nil {
			return err
		}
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
			return invalid("", fmt.Sprintf(format, clip(key)))
		}
		s, err := url.QueryUnescape(val)
		if fs.byName(name) != nil && (err != nil || !utf8.ValidString(s)) {
			return fieldError(name, fmt.Sprintf("must be percent-encoded UTF-8 (is %q)", clip(val)))
		}
		if err := fs.set(name, value{text: &s}, seen); err != nil {
			return err
		}
	}
	return nil
}

func (fs fields) set(name string, v value, seen map[string]bool) error {
	f := fs.byName(name)
	if f == nil {
		return invalid(clip(name), fmt.Sprintf("unknown field %q; valid fields are %s", clip(name),
			strings.Join(fs.names(), ", ")))
	}
	if seen[name] {
		return fieldError(name, "must be given once")
	}
	seen[name] = true
	if string(v.raw) == "null" && v.text == nil {
		return nil
	}
	if rule := v.store(fs.into, f); rule != "" {
		return fieldError(name, rule)
	}
	return nil
}
