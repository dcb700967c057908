package lockv1

import "google.golang.org/protobuf/proto"

// EncodedSize is like proto.Size, but costs nothing for the nil options of most acquires. It is 0 if no option is set.
func (o *HoldOptions) EncodedSize() int {
	if o == nil {
		return 0
	}
	return proto.Size(o)
}
