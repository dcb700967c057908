package httpjson

import (
	"bytes"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/coder/websocket"
)

// FuzzSocket checks that no message harms the gateway, and that each call of a valid one gets exactly one reply.
func FuzzSocket(f *testing.F) {
	f.Add("[" + callOf(2, "Acquire", "wait") + "," + renewal(3) + `,{"id":2,"abort":true}]`)
	f.Add(`[{"id":2,"method":"KeepAlive","fail_fast":true,"body":{"tags":{"T":1},"holds":[{"name":"x","token":1}]}}]`)
	f.Add(` [ {"\u0069d" : 2, "method":"CloseSession","body":{"names":["\"]","\ud83d\ude00"]}}, {"id":3} ] `)
	f.Add(`[{"id":2},null]`)
	f.Add(`[{"id":2,"method":"Acquire","body":{"session_id":"` + session + `","name":"wait","seq":1,"poll":true,` +
		`"wait_ms":9}},{"id":3,"method":"List","body":{"prefix":"a"}},{"id":4,"method":"Release","body":{"name":"a"}}]`)
	long := append(callsOf(2*callsPerFrame, "Extend", "a"), callOf(2, "Describe", "large"))
	f.Add("[" + strings.Join(long, ",") + "]")
	f.Fuzz(func(t *testing.T, message string) {
		withSocket(t, func(t *testing.T, s *socketTest) {
			s.sendText(message)
			s.Node.Proceed()
			var got []int
			r, err := s.next()
			for ; err == nil; r, err = s.next() {
				if !r.More {
					got = append(got, r.ID)
				}
			}
			slices.Sort(got)
			s.wantOpen(false)
			want, valid := callIDs(message)
			switch code := websocket.CloseStatus(err); {
			case !json.Valid([]byte(message)) && (code == closeIdle.code || got != nil):
				t.Errorf("a malformed message got the replies %v and %v", got, err)
			case valid && (code != closeIdle.code || !slices.Equal(got, want)):
				t.Errorf("got the replies %v and %v, want %v", got, err, want)
			}
		})
	})
}

// callIDs returns the sorted IDs of a message's calls, if the protocol defines its outcome.
func callIDs(message string) (ids []int, valid bool) {
	var list []map[string]json.RawMessage
	if json.Unmarshal([]byte(message), &list) != nil || list == nil {
		return nil, false
	}
	aborts := 0
	for _, members := range list {
		var id int
		if json.Unmarshal(members["id"], &id) != nil || id < 1 || id >= 1<<idBits {
			return nil, false
		}
		if string(members["abort"]) == "true" {
			aborts++
		} else if slices.Contains(ids, id) {
			return nil, false
		} else {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids, aborts == strings.Count(message, `"abort"`) // repeated members are ambiguous
}

// FuzzSplit compares validJSON with encoding/json.
func FuzzSplit(f *testing.F) {
	f.Add([]byte(` { "a\\" : [ 1e-3 ,true,null,[],{}, "]\"}"],"":{"\u00e9":"\\"} ,"b":-0}` + "\r\n\t"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if v, err := parseJSON(b); err == nil && utf8.Valid(b) {
			if got, want := splitAll(t, v), decodeAny(t, b); !reflect.DeepEqual(got, want) {
				t.Errorf("got %v, want %v", got, want)
			}
		}
	})
}

func decodeAny(t *testing.T, b []byte) (v any) {
	d := json.NewDecoder(bytes.NewReader(b))
	d.UseNumber()
	if err := d.Decode(&v); err != nil {
		t.Fatal(err)
	}
	return v
}

func splitAll(t *testing.T, v validJSON) any {
	switch {
	case v.isString():
		return string(v.unquote())
	case v.isArray():
		list := []any{}
		for _, element := range v.elements() {
			list = append(list, splitAll(t, element))
		}
		return list
	case v.isObject():
		members := map[string]any{}
		for name, member := range v.members() {
			members[string(name)] = splitAll(t, member)
		}
		return members
	}
	return decodeAny(t, v)
}
