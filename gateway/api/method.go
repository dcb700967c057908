package api

import (
	"fmt"
	"path"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// Method is a full gRPC method name, such as lockv1.LockService_Acquire_FullMethodName. An HTTP/JSON request
// is identified by the name of the equivalent gRPC method.
type Method string

// Name returns the method's name without its service, such as "Acquire".
func (m Method) Name() string { return path.Base(string(m)) }

// IsLockService reports whether m belongs to LockService.
func (m Method) IsLockService() bool {
	return strings.HasPrefix(string(m), "/mortise.lock.v1.LockService/")
}

// ResponseType returns the type of m's responses, or nil if m belongs to neither LockService nor PlacementService.
func (m Method) ResponseType() protoreflect.MessageType { return responseTypes[m] }

var responseTypes = indexResponseTypes(
	lockv1.File_mortise_lock_v1_lock_proto.Services().ByName("LockService"),
	placementv1.File_mortise_placement_v1_placement_proto.Services().ByName("PlacementService"),
)

func indexResponseTypes(services ...protoreflect.ServiceDescriptor) map[Method]protoreflect.MessageType {
	types := map[Method]protoreflect.MessageType{}
	for _, service := range services {
		for i := range service.Methods().Len() {
			method := service.Methods().Get(i)
			typ, err := protoregistry.GlobalTypes.FindMessageByName(method.Output().FullName())
			if err != nil {
				panic(err) // generated code registers every message
			}
			types[Method(fmt.Sprintf("/%s/%s", service.FullName(), method.Name()))] = typ
		}
	}
	return types
}
