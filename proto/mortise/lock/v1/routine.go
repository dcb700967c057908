package lockv1

import "unicode/utf8"

// UnmarshalRoutine decodes a frame without reflection, and reports whether the frame has only acquires without options,
// releases and renewals, with no unknown field and no invalid UTF-8. Otherwise the content of f is undefined, and the
// caller must use proto.Unmarshal, because the generated decoder does not validate strings.
func (f *StreamRequest) UnmarshalRoutine(b []byte) bool {
	f.Reset()
	if f.UnmarshalVT(b) != nil || !wellFormed(f.unknownFields, f.Authorization) {
		return false
	}
	for _, c := range f.Calls {
		if len(c.unknownFields) > 0 || !c.isRoutine() {
			return false
		}
	}
	return true
}

func (c *Call) isRoutine() bool {
	switch r := c.Message().(type) {
	case *AcquireRequest:
		return r.Options == nil && wellFormed(r.unknownFields, r.SessionId, r.Name, r.RequestId)
	case *ReleaseRequest:
		return wellFormed(r.unknownFields, r.SessionId, r.Name, r.RequestId)
	case *ExtendRequest:
		return wellFormed(r.unknownFields, r.Name)
	case *KeepAliveRequest:
		for tag := range r.Tags {
			if !utf8.ValidString(tag) {
				return false
			}
		}
		return len(r.Holds) == 0 && wellFormed(r.unknownFields, r.SessionId)
	}
	return false
}

func wellFormed(unknownFields []byte, texts ...string) bool {
	for _, s := range texts {
		if !utf8.ValidString(s) {
			return false
		}
	}
	return len(unknownFields) == 0
}
