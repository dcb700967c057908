package api

import (
	"fmt"
	"path"
	"reflect"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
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

// MethodOf returns the unary method of LockService to which a request belongs, or "".
func MethodOf(req proto.Message) Method { return methodByRequest[reflect.TypeOf(req)] }

var lockService = lockv1.File_mortise_lock_v1_lock_proto.Services().ByName("LockService")

var methodByRequest = func() map[reflect.Type]Method {
	methods := map[reflect.Type]Method{}
	for i := range lockService.Methods().Len() {
		if m := lockService.Methods().Get(i); !m.IsStreamingClient() {
			methods[reflect.TypeOf(typeOf(m.Input()).Zero().Interface())] = nameOf(m)
		}
	}
	return methods
}()

var responseTypes = indexResponseTypes(
	lockService,
	placementv1.File_mortise_placement_v1_placement_proto.Services().ByName("PlacementService"),
)

func indexResponseTypes(services ...protoreflect.ServiceDescriptor) map[Method]protoreflect.MessageType {
	types := map[Method]protoreflect.MessageType{}
	for _, service := range services {
		for i := range service.Methods().Len() {
			method := service.Methods().Get(i)
			types[nameOf(method)] = typeOf(method.Output())
		}
	}
	return types
}

func nameOf(m protoreflect.MethodDescriptor) Method {
	return Method(fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name()))
}

func typeOf(m protoreflect.MessageDescriptor) protoreflect.MessageType {
	typ, err := protoregistry.GlobalTypes.FindMessageByName(m.FullName())
	if err != nil {
		panic(err) // generated code registers every message
	}
	return typ
}
