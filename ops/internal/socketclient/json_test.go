package socketclient

import (
	"encoding/json"
	"net/http"
	"reflect"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

func TestCallsAndRepliesInJSON(t *testing.T) {
	for _, tc := range []struct {
		request        proto.Message
		call, response string
		want           proto.Message
	}{
		{
			&lockv1.AcquireRequest{
				Name: `"`, Mode: lockv1.Mode_MODE_SHARED, WaitMs: new(uint64), Options: &lockv1.HoldOptions{Value: "v"},
			},
			`{"id":7,"method":"Acquire","body":{"name":"\"","mode":"shared","wait_ms":0,"value":"v"}}`,
			`{"granted":true,"token":9007199254740991,"lease_until_ms":1}`,
			&lockv1.AcquireResponse{Granted: true, Token: 1<<53 - 1},
		},
		{
			&lockv1.KeepAliveRequest{Tags: map[string]uint64{"t": 3}, Holds: []*lockv1.HoldRef{{Name: "a", Token: 1}}},
			`{"id":7,"method":"KeepAlive","body":{"tags":{"t":3},"holds":[{"name":"a","token":1}]}}`,
			`{"renewed_tags":["t"],"holds":[{"state":"lost","reason":"released_by_token"}]}`,
			&lockv1.KeepAliveResponse{RenewedTags: []string{"t"}, Holds: []*lockv1.HoldStatus{{
				State: lockv1.HoldState_HOLD_STATE_LOST, Reason: lockv1.LostReason_LOST_REASON_RELEASED_BY_TOKEN,
			}}},
		},
		{&lockv1.CloseSessionRequest{}, `{"id":7,"method":"CloseSession","body":{}}`,
			`{}`, &lockv1.CloseSessionResponse{}},
	} {
		s, call := &stream{pending: map[uint64]method{}}, lockv1.NewCall(tc.request)
		call.Id = 7
		var got, want any
		encoded := s.appendCall(nil, call)
		if json.Unmarshal(encoded, &got) != nil || json.Unmarshal([]byte(tc.call), &want) != nil ||
			!reflect.DeepEqual(got, want) {
			t.Errorf("got %s, want %s", encoded, tc.call)
		}
		for _, more := range []bool{true, false} {
			r, err := s.decodeReply(reply{ID: 7, Status: http.StatusOK, More: more, Body: []byte(tc.response)})
			if err != nil || r.More != more || !proto.Equal(r.Message(), tc.want) {
				t.Errorf("%s: got %v, %v; want %v", tc.response, r, err, tc.want)
			}
		}
		if len(s.pending) != 0 {
			t.Errorf("%s is pending after its final reply", tc.call)
		}
	}
}
